"""What one more host costs the others: one send of a few requests, also among a thousand."""

from __future__ import annotations

import random
import subprocess
from collections.abc import Callable
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest

from net.addresses import ipv6_of, tunnel_mac
from net.host_marks import host_mark
from net.model import DesiredNetwork, Host
from net.netlink.namespaces import make_namespace, remove_namespace
from net.netlink.socket import Netlink, Request
from net.overlay.device import OverlayDevice
from tests.net.world import CONFIG

pytestmark = pytest.mark.root

THOUSAND = tuple(
    Host(
        f"node{number}",
        f"host-{number}",
        f"198.51.{100 + number // 250}.{number % 250 + 1}",
        f"10.{112 + number // 256}.{number % 256}.0/24",
        f"10.{112 + number // 256}.{number % 256}.1",
        tunnel_mac(f"node{number}"),
        number,
    )
    for number in range(1, 1001)
)


def within(folder: Path, work: Callable[[], None]) -> None:
    try:
        make_namespace(folder / "namespace", work)
    finally:
        remove_namespace(folder / "namespace")


def test_one_more_host_among_a_thousand_is_one_send(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    sent: list[bytes] = []
    requests: list[Request] = []
    send, execute_all = Netlink._send, Netlink.execute_all

    def counting_send(self: Netlink, data: bytes, asked: str) -> None:
        sent.append(data)
        send(self, data, asked)

    def noting_ask_all(self: Netlink, asked: list[Request]) -> object:
        requests.extend(asked)
        return execute_all(self, asked)

    def in_namespace() -> None:
        with closing(OverlayDevice("fwx0")) as overlay:
            desired = DesiredNetwork(CONFIG, THOUSAND[0], THOUSAND[:-1])
            overlay.apply(desired, compare=True)
            monkeypatch.setattr(Netlink, "_send", counting_send)
            monkeypatch.setattr(Netlink, "execute_all", noting_ask_all)
            overlay.apply(replace(desired, hosts=THOUSAND), compare=False)
            monkeypatch.undo()
            assert overlay.apply(replace(desired, hosts=THOUSAND), compare=True) == []

    within(tmp_path, in_namespace)
    assert len(sent) == 1
    asked = sorted(each.description for each in requests)
    assert sum("FDB entry" in each for each in asked) == 1
    # For each family: its neighbour, its block's route, and the way back of what came in by it (a table and its rule).
    assert len(asked) == 1 + 2 * 4, asked


def test_hosts_that_come_change_and_go_leave_what_a_fresh_start_would(tmp_path: Path) -> None:
    def in_namespace() -> None:
        draw, local = random.Random(1), THOUSAND[0]
        with closing(OverlayDevice("fwx0")) as overlay:
            for _ in range(30):
                hosts = [local, *draw.sample(THOUSAND[124:132], 5)]
                hosts[1] = replace(hosts[1], address=f"203.0.113.{draw.randint(1, 3)}")
                hosts[2] = replace(hosts[2], node_id="successor", tunnel_mac=tunnel_mac("successor"))
                desired = DesiredNetwork(CONFIG, local, tuple(hosts))
                overlay.apply(desired, compare=False)
                assert overlay.differences(desired) == []

    within(tmp_path, in_namespace)


def test_a_marked_packet_goes_back_to_its_host_in_any_group(tmp_path: Path) -> None:
    def route(address: str, ordinal: int) -> str:
        command = ["ip", "route", "get", address, "mark", str(host_mark(ordinal) if ordinal else 0)]
        return subprocess.run(command, capture_output=True, text=True, check=True).stdout

    def in_namespace() -> None:
        far = replace(THOUSAND[500], ordinal=4_500)
        hosts = (*THOUSAND[:130], *THOUSAND[250:260], far)
        with closing(OverlayDevice("fwx0")) as overlay:
            overlay.apply(DesiredNetwork(CONFIG, hosts[0], hosts), compare=True)
        for host in (hosts[1], *hosts[125:]):
            assert f"via {host.tunnel_address} " in route("203.0.113.1", host.ordinal)
            assert f"via {ipv6_of(CONFIG.ipv6_prefix, host.tunnel_address)} " in route("2001:db8::1", host.ordinal)
        for unknown in (0, 200, 1_000, 60_000):  # as any other packet
            assert f"via {hosts[1].tunnel_address} " in route("10.112.2.9", unknown)

    within(tmp_path, in_namespace)
