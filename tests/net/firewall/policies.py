"""Random networks with policies, and their verdicts."""

from __future__ import annotations

import random
from dataclasses import replace

from net.firewall.policy import Connection, Party, Policies, PolicyEvaluator, Verdict
from net.model import DesiredNetwork, Endpoint, Frontend, Host, NetworkConfig, NetworkInfo, Port
from net.policy import Peer, Policy, PolicyPort, PolicyRule, Selector

CONFIG = NetworkConfig("10.112.0.0/13", "10.120.0.0/16", trusted_cidrs=("198.51.100.0/24",), ipv6_prefix="fd00::/96")
NODES = (
    Host("n1", "h1", "192.0.2.1", "10.112.1.0/24", "10.112.1.1", "02:00:00:00:00:01", 1),
    Host("n2", "h2", "192.0.2.2", "10.112.2.0/24", "10.112.2.1", "02:00:00:00:00:02", 2),
)
CIDRS = ("203.0.113.0/24", "0.0.0.0/0", "198.51.100.0/25", "2001:db8::/32", "::/0")


def random_world(chance: random.Random) -> DesiredNetwork:
    tenants, apps, names, labels = ("default", "other"), ("shop", "blog"), ("web", "db"), ((), (("tier", "a"),))
    networks = tuple(
        NetworkInfo(
            f"{tenant}-{app}-{number}",
            len(tenants) * 4 * apps.index(app) + 2 * tenants.index(tenant) + number + 1,
            f"net{number}",
            app,
            tenant,
            internal=chance.random() < 0.2,
            ipv6_disabled=chance.random() < 0.3,
            closed=chance.random() < 0.3,
        )
        for tenant in tenants
        for app in apps
        for number in (0, 1)
    )

    def selector(tenant: str) -> Selector:
        return Selector(
            tenant, chance.choice(("", *apps)), chance.choice(("", "", *names)), chance.choice((*labels, ()))
        )

    def rule(tenant: str) -> PolicyRule:
        peers = []
        for _ in range(chance.randrange(3)):
            if chance.random() < 0.4:
                cidr = chance.choice(CIDRS)
                excepted = ("203.0.113.128/25",) if cidr in CIDRS[:2] and chance.random() < 0.5 else ()
                peers.append(Peer(cidr=cidr, excepted=excepted))
            else:
                peers.append(Peer(selector(chance.choice((tenant, *tenants)))))
        ports = chance.choice(
            (
                (),
                (PolicyPort("tcp", 80, 80),),
                (PolicyPort("udp"), PolicyPort("tcp", 5000, 6000)),
                (PolicyPort("sctp"),),
            )
        )
        return PolicyRule(tuple(peers), ports)

    def policy(number: str, selects: Selector) -> Policy:
        def rules() -> tuple[PolicyRule, ...] | None:
            return None if chance.random() < 0.4 else tuple(rule(selects.tenant) for _ in range(chance.randrange(3)))

        return Policy(number, f"policy-{number}", selects, rules(), rules(), dry_run=chance.random() < 0.45)

    frontends: list[Frontend] = []
    for tenant in tenants:
        for app in apps:
            for name in names:
                own = f"{tenant}-{app}-{name}"
                ports = (Port("tcp", 80, 8000 + len(frontends)),) if chance.random() < 0.5 else ()
                frontend = Frontend(
                    own,
                    name,
                    app,
                    tenant,
                    "",
                    ports,
                    (f"{tenant}-{app}-{chance.randrange(2)}",),
                    labels=chance.choice(labels),
                )
                if chance.random() < 0.2:
                    frontend = replace(frontend, policy=policy(own, Selector(tenant, app, name)))
                frontends.append(frontend)
    endpoints = tuple(
        Endpoint(
            f"{each.service_id}-{slot}", f"{each.service}.{slot}", each.service_id, f"n{slot}",
            f"10.112.{slot}.{number + 10}", True, each.networks,
        )
        for number, each in enumerate(frontends)
        for slot in (1, 2)
    )  # fmt: skip
    policies = tuple(policy(f"p{number}", selector(chance.choice(tenants))) for number in range(chance.randrange(6)))
    isolated = chance.choice(((), ("other",)))
    return DesiredNetwork(
        CONFIG, NODES[0], NODES, tuple(frontends), endpoints, networks, policies=policies, isolated_tenants=isolated
    )


def verdict_of(desired: DesiredNetwork, connection: Connection) -> Verdict:
    networks = {each.network_id: each for each in desired.networks}
    policies = Policies(desired.policies, desired.isolated_tenants)
    return PolicyEvaluator(policies, networks, desired.config.trusted_cidrs).verdict(connection)


def task(desired: DesiredNetwork, endpoint: Endpoint) -> Party:
    frontend = next(each for each in desired.frontends if each.service_id == endpoint.service_id)
    return Party("task", endpoint.address, endpoint.task_name, frontend, endpoint.networks)
