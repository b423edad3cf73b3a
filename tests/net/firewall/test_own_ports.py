"""Tasks do not reach the tunnel or the ports of fairwayd, on any host and at any of its addresses."""

from __future__ import annotations

import re
import socket
from collections.abc import Iterator
from contextlib import ExitStack, closing
from dataclasses import replace
from pathlib import Path

import pytest

from net.addresses import GATEWAY_ADDRESS, PEER_DNS_ADDRESS
from net.model import Port
from net.netlink.namespaces import within_namespace
from tests.net.world import (
    CLIENT,
    CONFIG,
    DEADLINE_SECONDS,
    FRONTENDS,
    HOSTS,
    Server,
    World,
    ask,
    ask_by_udp,
    forged,
    ipv6,
    refused_at_once,
    underlay_ipv6,
)

pytestmark = pytest.mark.root

API, OTHER_API, UNRELATED, PROBES = 7443, 9443, 7070, 7447
SECOND, FLOATING, UNREPORTED = "198.51.100.102", "198.51.100.200", "198.51.100.222"
HELLO = b"hello"
NOTE_ARRIVALS = f"""nft -f - <<END
table inet seen {{
  set ports {{ type inet_service; size 65535; flags dynamic; }}
  chain input {{ type filter hook input priority 500; udp length {8 + len(HELLO)} add @ports {{ udp dport }}; }}
}}
END"""
CLOSED_FIREWALL = """nft -f - <<END
table inet theirs {
  chain input { type filter hook input priority 0; policy drop; ct state established,related accept; }
}
END"""
# The second host serves its API on another port than the first.
KNOWN = (
    replace(HOSTS[0], daemon_ports=(API,)),
    replace(HOSTS[1], daemon_ports=(OTHER_API,), other_addresses=(*HOSTS[1].other_addresses, SECOND)),
    HOSTS[2],
)
OWN_HOST = (
    *(HOSTS[0].address, underlay_ipv6(HOSTS[0].address)),
    *(HOSTS[0].tunnel_address, ipv6(HOSTS[0].tunnel_address), GATEWAY_ADDRESS),
)
OTHER_HOST = (
    *(HOSTS[1].address, underlay_ipv6(HOSTS[1].address)),
    *(HOSTS[1].tunnel_address, ipv6(HOSTS[1].tunnel_address), SECOND, FLOATING),
)


@pytest.fixture(scope="module")
def serving(shared_world: World) -> Iterator[World]:
    """Servers stand in for fairwayd, and for another program of the hosts."""
    first, second, _ = shared_world.hosts
    for address in (SECOND, FLOATING, UNREPORTED):
        second.shell(f"ip addr add {address}/32 dev eth0")
    with ExitStack() as stack:
        for host, ports in ((first, (API, UNRELATED)), (second, (OTHER_API, API, UNRELATED))):
            host.shell(NOTE_ARRIVALS)
            for port in ports:
                stack.enter_context(closing(Server(host.namespace, "host", port)))
        yield shared_world


@pytest.fixture
def world(serving: World) -> World:
    serving.apply(hosts=KNOWN, floating_addresses=(FLOATING,))
    return serving


def datagrams(namespace: Path, address: str = "") -> socket.socket:
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    made = within_namespace(namespace, lambda: socket.socket(family, socket.SOCK_DGRAM))
    made.settimeout(DEADLINE_SECONDS)
    return made


@pytest.mark.parametrize(
    ("address", "port"), [*((each, API) for each in OWN_HOST), *((each, OTHER_API) for each in OTHER_HOST)]
)
def test_the_daemon_refuses_tasks_and_other_programs_do_not(world: World, address: str, port: int) -> None:
    refused_at_once(world.tasks["web1"], address, port)
    assert ask(world.tasks["web1"], address, UNRELATED)[0] == "host"
    if address != GATEWAY_ADDRESS:
        assert ask(world.hosts[2].namespace, address, port)[0] == "host"


def test_the_address_of_other_name_servers_leads_to_no_daemon(world: World) -> None:
    world.apply(hosts=KNOWN[:2])
    refused_at_once(world.tasks["web1"], PEER_DNS_ADDRESS, OTHER_API)


@pytest.mark.parametrize("prefix", [CONFIG.ipv6_prefix, ""])
def test_a_link_local_address_leads_to_no_daemon(world: World, prefix: str) -> None:
    world.apply(hosts=KNOWN, config=replace(CONFIG, ipv6_prefix=prefix))
    task = world.tasks["web1"]
    link = within_namespace(task, lambda: socket.if_nametoindex("eth0"))
    with within_namespace(task, lambda: socket.socket(socket.AF_INET6)) as asking, pytest.raises(OSError):
        asking.settimeout(1)
        asking.connect(("fe80::1", API, 0, link))


def test_a_port_is_closed_only_on_hosts_whose_daemon_has_it(world: World) -> None:
    assert ask(world.tasks["web1"], HOSTS[1].address, API)[0] == "host"
    with closing(Server(world.client, "outside", API)), closing(Server(world.tasks["web2"], "task", API)):
        assert ask(world.tasks["web1"], CLIENT, API)[0] == "outside"
        assert ask(world.tasks["web1"], "10.112.2.11", API)[0] == "task"


def test_the_same_number_can_be_published_with_the_other_protocol(world: World) -> None:
    ports = (Port("udp", 81, OTHER_API), Port("tcp", 80, CONFIG.vxlan_port))
    world.apply(hosts=KNOWN, frontends=(FRONTENDS[0], replace(FRONTENDS[1], ports=ports)))
    for host in HOSTS[:2]:
        assert ask(world.tasks["web1"], host.address, CONFIG.vxlan_port)[0] == "one.1"
        assert ask_by_udp(world.tasks["web1"], host.address, OTHER_API)[0] == "one.1"


def arrived(world: World) -> set[int]:
    """The ports at which a HELLO has passed the filters of a host since the last call."""
    listed = "".join(
        host.shell("nft list set inet seen ports; nft flush set inet seen ports") for host in world.hosts[:2]
    )
    return {int(port) for port in re.findall(r"\d+", listed.replace("65535", ""))}


@pytest.mark.parametrize("address", [*OWN_HOST, *OTHER_HOST, UNREPORTED])
def test_datagrams_of_tasks_do_not_arrive(world: World, address: str) -> None:
    with datagrams(world.tasks["web1"], address) as sender:
        for port in (CONFIG.vxlan_port, PROBES, UNRELATED):
            sender.sendto(HELLO, (address, port))
    ask(world.tasks["web1"], address, UNRELATED)  # takes the same way, later
    assert arrived(world) == {UNRELATED}


@pytest.mark.parametrize("address", [HOSTS[1].address, SECOND, FLOATING, UNREPORTED, HOSTS[1].tunnel_address])
@pytest.mark.parametrize("task", ["web1", "web2"])
def test_no_frame_of_a_task_comes_out_of_the_tunnel(world: World, task: str, address: str) -> None:
    with datagrams(world.tasks["web2"]) as server:
        server.bind(("10.112.2.11", 7777))
        with datagrams(world.tasks[task]) as sender:
            sender.sendto(forged(b"of a task"), (address, CONFIG.vxlan_port))
        ask(world.tasks[task], address, UNRELATED)  # takes the same way, later
        with datagrams(world.hosts[0].namespace) as sender:
            sender.sendto(forged(b"of a host"), (HOSTS[1].address, CONFIG.vxlan_port))
        assert server.recv(100) == b"of a host"


def test_a_host_that_the_sender_has_not_heard_of_yet_gets_no_frame(world: World) -> None:
    first = world.hosts[0]
    desired = first.call("desired")
    first.call("apply", replace(desired, hosts=(KNOWN[0], KNOWN[2])))
    with datagrams(world.tasks["web2"]) as server, datagrams(world.tasks["web1"]) as sender:
        server.bind(("10.112.2.11", 7777))
        sender.sendto(forged(b"of a task"), (HOSTS[1].address, CONFIG.vxlan_port))
        sender.sendto(HELLO, (HOSTS[1].address, PROBES))
        ask(world.tasks["web1"], HOSTS[1].address, UNRELATED)
        with datagrams(first.namespace) as of_host:
            of_host.sendto(forged(b"of a host"), (HOSTS[1].address, CONFIG.vxlan_port))
        assert server.recv(100) == b"of a host"

        first.call("apply", desired)
        assert arrived(world) == {PROBES}
        sender.sendto(HELLO, (HOSTS[1].address, PROBES))
        ask(world.tasks["web1"], HOSTS[1].address, UNRELATED)
        assert not arrived(world), "a flow from before the host joined goes on"


@pytest.mark.parametrize("port", [CONFIG.vxlan_port, PROBES])
def test_a_task_does_not_send_from_a_port_of_its_host(world: World, port: int) -> None:
    """What the other host sends to that port would count as the answer, and go to the task."""
    with datagrams(world.hosts[1].namespace) as server, datagrams(world.tasks["web1"]) as sender:
        server.bind((HOSTS[1].address, 0))
        sender.bind(("10.112.1.11", port))
        sender.sendto(b"question", server.getsockname())
        _, seen = server.recvfrom(100)
        assert seen[1] != port
        server.sendto(b"answer", seen)
        assert sender.recv(100) == b"answer"


def test_tasks_may_have_a_vxlan_of_their_own(world: World) -> None:
    with datagrams(world.tasks["web2"]) as server, datagrams(world.tasks["web1"]) as sender:
        server.bind(("10.112.2.11", CONFIG.vxlan_port))
        sender.sendto(forged(b"theirs"), server.getsockname())
        assert server.recv(200).endswith(b"theirs")


def test_another_firewall_is_not_opened_for_tasks(world: World) -> None:
    """It lets in what hosts send to Fairway's ports, and tasks have the addresses of their hosts."""
    host = world.hosts[1]
    host.shell(CLOSED_FIREWALL)
    try:
        host.call("check")
        assert ask(world.hosts[0].namespace, HOSTS[1].address, OTHER_API)[0] == "host"
        with datagrams(world.tasks["web1"]) as sender:
            for port in (CONFIG.vxlan_port, PROBES, OTHER_API):
                sender.sendto(HELLO, (HOSTS[1].address, port))
        refused_at_once(world.tasks["web1"], HOSTS[1].address, OTHER_API)
        assert not arrived(world)
    finally:
        host.shell("nft delete table inet theirs")
