"""In a strict cluster, tasks of isolated tenants reach only what Fairway offers them on the hosts."""

from __future__ import annotations

import socket
from collections.abc import Iterator
from contextlib import ExitStack, closing
from dataclasses import replace
from functools import partial
from typing import Any

import pytest

from net.addresses import DOCKER_DNS_ADDRESS, GATEWAY_ADDRESS, PEER_DNS_ADDRESS
from net.model import MESH_OUT_PORT, Mesh, Port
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
    connect,
    ipv6,
    refused_at_once,
    underlay_ipv6,
)

pytestmark = pytest.mark.root

PROGRAM, METRICS, ROUTES, REDIRECTED = 7070, 9100, 443, 7080
SECOND, FLOATING = "198.51.100.112", "198.51.100.210"
STRICT = replace(CONFIG, strict=True)
KNOWN = (
    replace(HOSTS[0], serves_routes=True),
    replace(HOSTS[1], other_addresses=(*HOSTS[1].other_addresses, SECOND), open_metrics_port=METRICS),
    HOSTS[2],
)
OWN_HOST, OTHER_HOST = (
    (each.address, underlay_ipv6(each.address), each.tunnel_address, ipv6(each.tunnel_address)) for each in HOSTS[:2]
)
ADDRESSES = (*OWN_HOST, GATEWAY_ADDRESS, *OTHER_HOST, SECOND, FLOATING)
AS_DOCKER_DOES = f"""nft -f - <<END
table ip theirs {{
  chain prerouting {{ type nat hook prerouting priority -90; tcp dport {REDIRECTED} dnat to {CLIENT}:{PROGRAM}; }}
}}
END"""


@pytest.fixture(scope="module")
def world(shared_world: World) -> Iterator[World]:
    """Servers stand in for the proxy, the metrics port, and other programs of the hosts."""
    for address in (SECOND, FLOATING):
        shared_world.hosts[1].shell(f"ip addr add {address}/32 dev eth0")
    shared_world.hosts[0].shell(AS_DOCKER_DOES)
    with ExitStack() as stack:
        stack.enter_context(closing(Server(shared_world.client, "outside", PROGRAM)))
        for host in shared_world.hosts[:2]:
            for port in (PROGRAM, METRICS, ROUTES, MESH_OUT_PORT):
                stack.enter_context(closing(Server(host.namespace, "host", port)))
        yield shared_world


def isolate(world: World, *tenants: str, **changes: Any) -> None:
    """Makes web1, on the first host, a task of the tenant red."""
    settings = {"config": STRICT, "hosts": KNOWN, "floating_addresses": (FLOATING,), "isolated_tenants": tenants}
    for process, local in zip(world.hosts, KNOWN, strict=True):
        tasks = [
            replace(each, tenant="red") if each.task_id == "web1" else each for each in process.call("desired").tasks
        ]
        process.call("apply", replace(world.desired, local=local, tasks=tuple(tasks), **settings | changes))


@pytest.mark.parametrize("address", ADDRESSES)
def test_other_programs_of_the_hosts_refuse_the_task(world: World, address: str) -> None:
    isolate(world, "red")
    refused_at_once(world.tasks["web1"], address, PROGRAM)
    assert ask(world.tasks["web2"], address, PROGRAM)[0] == "host", "a task of another tenant"


@pytest.mark.parametrize("address", ADDRESSES)
def test_datagrams_of_the_task_do_not_arrive(world: World, address: str) -> None:
    host = world.hosts[0 if address in (*OWN_HOST, GATEWAY_ADDRESS) else 1]
    opened = partial(socket.socket, socket.AF_INET6 if ":" in address else socket.AF_INET, socket.SOCK_DGRAM)
    with within_namespace(host.namespace, opened) as server, within_namespace(world.tasks["web1"], opened) as sender:
        server.settimeout(DEADLINE_SECONDS)
        server.bind((address, PROGRAM))
        isolate(world, "red")
        sender.sendto(b"isolated", (address, PROGRAM))
        isolate(world)
        sender.sendto(b"not isolated", (address, PROGRAM))
        assert server.recv(100) == b"not isolated"


@pytest.mark.parametrize(
    ("tenants", "strict"), [(("blue",), True), ((), True), (("red",), False)], ids=["another", "none", "not strict"]
)
def test_only_isolated_tenants_of_strict_clusters_are_limited(world: World, tenants: tuple[str], strict: bool) -> None:
    isolate(world, "red")
    isolate(world, *tenants, config=replace(CONFIG, strict=strict))
    assert {ask(world.tasks["web1"], address, PROGRAM)[0] for address in ADDRESSES} == {"host"}


def test_the_link_local_address_of_the_host_leads_to_no_program(world: World) -> None:
    isolate(world, "red")
    task = world.tasks["web1"]
    link = within_namespace(task, lambda: socket.if_nametoindex("eth0"))
    with within_namespace(task, lambda: socket.socket(socket.AF_INET6)) as asking:
        asking.settimeout(DEADLINE_SECONDS)
        asking.bind((ipv6("10.112.1.11"), 0))
        with pytest.raises(ConnectionRefusedError):
            asking.connect(("fe80::1", PROGRAM, 0, link))


def test_a_port_that_another_program_redirects_is_closed(world: World) -> None:
    isolate(world, "red")
    refused_at_once(world.tasks["web1"], HOSTS[0].address, REDIRECTED)


def test_tasks_names_and_the_outside_are_reached_as_before(world: World) -> None:
    isolate(world, "red")
    task = world.tasks["web1"]
    for address in (FRONTENDS[1].vip, ipv6(FRONTENDS[1].vip), "10.112.3.12"):
        assert ask(task, address)[0] == "one.1"
    for address in (CLIENT, underlay_ipv6(CLIENT)):
        assert ask(task, address, PROGRAM)[0] == "outside"
    for server in (GATEWAY_ADDRESS, PEER_DNS_ADDRESS, DOCKER_DNS_ADDRESS):
        connect(task, server, 53).close()
    for host in world.hosts[:2]:
        assert ask(host.namespace, "10.112.1.11")[0] == "web.1"


def test_published_ports_are_open_for_as_long_as_they_are_published(world: World) -> None:
    task = world.tasks["web1"]
    ports = (Port("tcp", 80, 8090), Port("udp", 81, 8091), Port("tcp", 80, 8092, SECOND))
    in_host_mode = Port("tcp", 80, 8093, host_mode=True)
    isolate(world, "red", frontends=(FRONTENDS[0], replace(FRONTENDS[1], ports=(*ports, in_host_mode))))
    for address in (*OWN_HOST[:2], *OTHER_HOST[:2], FLOATING):
        assert ask(task, address, 8090)[0] == ask_by_udp(task, address, 8091)[0] == "one.1"
    assert ask(task, SECOND, 8092)[0] == ask(task, HOSTS[2].address, 8093)[0] == "one.1"
    isolate(world, "red")
    with closing(Server(world.hosts[1].namespace, "host", 8090)):
        refused_at_once(task, HOSTS[1].address, 8090)


def test_the_ports_of_routes_and_metrics_are_open_only_where_fairway_has_them(world: World) -> None:
    task = world.tasks["web1"]
    isolate(world, "red")
    refused_at_once(task, HOSTS[0].address, ROUTES)
    isolate(world, "red", has_routes=True)
    assert {ask(task, address, ROUTES)[0] for address in (*OWN_HOST, FLOATING)} == {"host"}
    refused_at_once(task, HOSTS[1].address, ROUTES)
    assert {ask(task, address, METRICS)[0] for address in OTHER_HOST} == {"host"}
    refused_at_once(task, HOSTS[0].address, METRICS)


def test_calls_in_the_mesh_reach_the_proxy(world: World) -> None:
    vip = FRONTENDS[1].vip
    isolate(world, "red", mesh=Mesh(frozenset({"10.112.1.11"}), frozenset({(vip, 80)})))
    assert {ask(world.tasks["web1"], address)[0] for address in (vip, ipv6(vip))} == {"host"}
