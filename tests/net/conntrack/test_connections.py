"""The kernel forgets the same connections, whether they are deleted by a filter or listed first."""

from __future__ import annotations

import contextlib
import socket
import subprocess

import pytest

from net.conntrack import connections
from net.conntrack.entries import listing, read_entries
from net.netlink.namespaces import within_namespace
from net.netlink.socket import NETLINK_NETFILTER, Netlink
from tests.net.held_namespaces import HeldNamespaces

pytestmark = pytest.mark.root

TCP, UDP = socket.IPPROTO_TCP, socket.IPPROTO_UDP
WITHDRAWN, GONE, OTHERS = ["127.0.0.2", "fd00::2"], ["127.0.0.3", "fd00::3"], ["127.0.0.4", "fd00::4"]
UNKNOWN_ATTRIBUTE = 1000
SET_UP = """
ip link set lo up
for each in 2 3 4; do ip address add fd00::$each dev lo nodad; done
nft 'table inet others { chain output { type filter hook output priority 0; ct state new counter; }; }'
"""


def connect(address: str, held: contextlib.ExitStack) -> None:
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    held.enter_context(socket.create_server((address, 80), family=family))
    # The address of the client must not count.
    held.enter_context(socket.create_connection((address, 80), source_address=(GONE[":" in address], 0)))
    held.enter_context(socket.socket(family, socket.SOCK_DGRAM)).sendto(b"?", (address, 80))


def left_after_forgetting() -> set[tuple[str, int]]:
    with contextlib.ExitStack() as held, Netlink(NETLINK_NETFILTER) as netlink:
        for address in WITHDRAWN + GONE + OTHERS:
            connect(address, held)
        assert len(netlink.dump(listing())) == 12
        assert held.enter_context(contextlib.closing(connections.Connections())).forget(WITHDRAWN, GONE) == []
        return {(each.destination, each.protocol) for each in read_entries(netlink.dump(listing()))}


@pytest.mark.parametrize("way", ["by filter", "listed", "filter refused"])
def test_withdrawn_tasks_keep_tcp_and_gone_ones_nothing(way: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(connections, "FILTER_ENTRIES", connections.LISTING_ENTRIES if way == "listed" else 0)
    if way == "filter refused":  # an older kernel overlooks the filter, and then finds the tuple incomplete
        monkeypatch.setattr(connections, "_FILTER", UNKNOWN_ATTRIBUTE)
    with HeldNamespaces() as namespaces:
        namespace = namespaces.new()
        subprocess.run(["nsenter", f"--net={namespace}", "sh", "-ec", SET_UP], check=True)
        left = within_namespace(namespace, left_after_forgetting)
    assert left == {(each, TCP) for each in WITHDRAWN + OTHERS} | {(each, UDP) for each in OTHERS}


@pytest.mark.parametrize("entries_max", [0, 100], ids=["by filter", "listed"])
def test_the_peers_of_gone_tasks_are_found(entries_max: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(connections, "LISTED_ENTRIES_MAX", entries_max)

    def check() -> None:
        with contextlib.ExitStack() as held, contextlib.closing(connections.Connections()) as table:
            for address in WITHDRAWN + OTHERS:
                connect(address, held)
            for gone, local, peers in ((WITHDRAWN, [], GONE), (GONE, GONE, []), (GONE, [], OTHERS), (GONE, [], [])):
                assert table.end([], gone, local) == []
                assert sorted(end.address for end in table.take_ends_to_challenge()) == peers

    with HeldNamespaces() as namespaces:
        namespace = namespaces.new()
        subprocess.run(["nsenter", f"--net={namespace}", "sh", "-ec", SET_UP], check=True)
        within_namespace(namespace, check)
