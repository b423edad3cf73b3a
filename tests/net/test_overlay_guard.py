"""While the overlay's device exists, no packet for the cluster's addresses can take the host's default route."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path
from subprocess import run

import pytest

from net.addresses import tunnel_mac
from net.model import DesiredNetwork, Host
from net.netlink import links
from net.netlink.namespaces import make_namespace, remove_namespace
from net.netlink.socket import NETLINK_ROUTE, Netlink, Request
from net.overlay.device import OverlayDevice
from net.tasks.route_lookup import look_up
from tests.net.world import CONFIG

pytestmark = pytest.mark.root

HOSTS = tuple(
    Host(f"node{n}", f"host-{n}", f"198.51.100.{n}", f"10.112.{n}.0/24", f"10.112.{n}.1", tunnel_mac(f"node{n}"), n)
    for n in (1, 2)
)
UPLINK = """
link add uplink type veth peer name router
link set uplink up
link set router up
address add 198.51.100.1/24 dev uplink
route add default via 198.51.100.254
"""


def test_nothing_leaks_while_the_device_is_made_or_removed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    execute_all, devices = Netlink.execute_all, set()

    def in_namespace() -> None:
        run(["ip", "-batch", "-"], input=UPLINK, text=True, check=True)
        with closing(OverlayDevice("fwx0")) as overlay, closing(Netlink(NETLINK_ROUTE)) as probe:

            def one_by_one(self: Netlink, requests: list[Request]) -> list[object]:
                if self is probe:
                    return execute_all(self, requests)
                refused = []
                for request in requests:
                    if probe.get(links.get_link("fwx0")):
                        devices.update(look_up(probe, each).device for each in ("10.112.1.1", "10.112.1.9"))
                    refused += execute_all(self, [request])
                return refused

            monkeypatch.setattr(Netlink, "execute_all", one_by_one)
            overlay.apply(DesiredNetwork(CONFIG, HOSTS[0], HOSTS), compare=True)
            overlay.remove()
            assert look_up(probe, "10.112.1.9").device == "uplink"

    try:
        make_namespace(tmp_path / "namespace", in_namespace)
    finally:
        remove_namespace(tmp_path / "namespace")
    assert "" in devices and "uplink" not in devices
