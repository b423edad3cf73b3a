"""The services, tasks and networks that the DNS tests look up."""

from __future__ import annotations

from dataclasses import replace

from net.model import DesiredNetwork, Frontend, NetworkInfo, Port
from net.policy import Peer, Policy, PolicyRule, Selector
from tests.net.world import CONFIG, ENDPOINTS, FRONTENDS, HOSTS, NETWORKS, endpoint

PORTS = (Port("tcp", 80, name="http"), Port("udp", 53))
VIP_LESS = Frontend("id-many", "many", "shop", "default", "", PORTS, ("A",))
BOTH = Frontend("id-both", "both", "shop", "default", "10.120.0.9", (), ("A", "C"), (("A", "left"), ("C", "right.x")))
EMPTY = Frontend("id-empty", "empty", "shop", "default", "", PORTS, ("A",))
MANY = tuple(endpoint("many", slot, 1, f"10.112.1.{100 + slot}", "A", slot != 3) for slot in range(1, 4))
OTHER = endpoint("other", 1, 1, "10.112.1.50", "C")
NETS = (*NETWORKS, NetworkInfo("C", 3, "back", "shop", "default", ipv6_disabled=True))
CONFIG_6 = replace(CONFIG, ipv6_prefix="fd00:f00d::/96")
DESIRED = DesiredNetwork(
    CONFIG_6, HOSTS[0], HOSTS, (*FRONTENDS, VIP_LESS, BOTH, EMPTY), (*ENDPOINTS, *MANY, OTHER), NETS
)
WEB, BLOG, HOST, STRANGER, BACK = "10.112.1.11", "10.112.2.12", "10.112.3.1", "10.112.1.77", "10.112.1.50"


def letting_in(service: str, app: str, tenant: str = "default") -> DesiredNetwork:
    """With a service whose own ingress rule names app blog."""
    rule = PolicyRule((Peer(Selector("default", "blog")),))
    policy = Policy("id-x", "own", Selector(tenant, app, service), (rule,), None)
    added = Frontend("id-x", service, app, tenant, "10.120.0.66", PORTS, ("X",), policy=policy)
    networks = (*NETS, NetworkInfo("X", 9, "default", app, tenant))
    networks = tuple(replace(each, internal=False) for each in networks)
    return replace(DESIRED, frontends=(*DESIRED.frontends, added), networks=networks)


CROWD = 40
CROWDED = replace(
    DESIRED,
    frontends=(*DESIRED.frontends, Frontend("id-crowd", "crowd", "shop", "default", "", PORTS, ("A",))),
    endpoints=(
        *DESIRED.endpoints,
        *(endpoint("crowd", slot, 1, f"10.112.1.{100 + slot}", "A") for slot in range(10, 10 + CROWD)),
    ),
)
