"""Connections outlast the stall of a host, and both ends learn when one is given up, even if they only read."""

from __future__ import annotations

import contextlib
import socket
from collections.abc import Iterator
from dataclasses import replace
from functools import partial

import pytest

from net.model import Port
from net.netlink.namespaces import within_namespace
from tests.net.world import (
    DEADLINE_SECONDS,
    ENDPOINTS,
    FRONTENDS,
    HOSTS,
    World,
    connect,
    cut_off,
    ipv6,
    refused_at_once,
    underlay_ipv6,
)

pytestmark = pytest.mark.root

PORT, PUBLISHED = 6379, 8379
PEER, LOST = ENDPOINTS[0], ENDPOINTS[3]  # on the first and the third host
SUSPENDED = replace(LOST, ready=False, suspended=True)
Ends = dict[str, socket.socket]  # by a description of the connection


def apply(world: World, *endpoints: object, held: bool = False, on: tuple[int, ...] = (1, 2, 3)) -> None:
    frontends = (FRONTENDS[0], replace(FRONTENDS[1], ports=(Port("tcp", PORT, PUBLISHED),), held=held))
    world.apply(on=on, frontends=frontends, endpoints=(PEER, *endpoints))


@pytest.fixture
def ends(world: World) -> Iterator[tuple[Ends, Ends]]:
    """Connects with the task in every way. Yields the ends of its peers, and its own."""
    apply(world, LOST)
    peer, lost, host = world.tasks[PEER.task_id], world.tasks[LOST.task_id], world.hosts[0].namespace
    ways = [("outside", world.client, each, PUBLISHED) for each in (HOSTS[0].address, underlay_ipv6(HOSTS[0].address))]
    ways += [("task", peer, HOSTS[0].address, PUBLISHED), ("host", host, "127.0.0.1", PUBLISHED)]
    for form in (str, ipv6):
        for address in (FRONTENDS[1].vip, LOST.address):
            ways += [("task", peer, form(address), PORT), ("host", host, form(address), PORT)]
        ways += [("lost task", lost, form(address), PORT) for address in (FRONTENDS[0].vip, PEER.address)]
    listen = partial(socket.create_server, ("::", PORT), family=socket.AF_INET6, dualstack_ipv6=True)
    with contextlib.ExitStack() as stack:
        listeners = {each: stack.enter_context(within_namespace(each, listen)) for each in (peer, lost)}
        near, far = {}, {}
        for name, source, address, port in ways:
            client = stack.enter_context(connect(source, address, port))
            server = stack.enter_context(listeners[peer if source == lost else lost].accept()[0])
            server.settimeout(DEADLINE_SECONDS)
            way = f"{name} to {address}"
            near[way], far[way] = (server, client) if source == lost else (client, server)
        yield near, far


def assert_reset(ends: Ends) -> None:
    for way, end in ends.items():
        with pytest.raises(OSError) as raised:
            end.recv(1)
        assert raised.type is ConnectionResetError, way


def test_connections_outlast_a_suspension(world: World, ends: tuple[Ends, Ends]) -> None:
    with cut_off(world, 3):
        apply(world, replace(SUSPENDED, refused=True), on=(1, 2))
        for source in (world.tasks[PEER.task_id], world.hosts[0].namespace):
            refused_at_once(source, LOST.address, PORT)
            refused_at_once(source, FRONTENDS[1].vip, PORT)
    apply(world, SUSPENDED, on=(3,))
    for _ in ("while it is suspended", "when it has resumed"):
        world.hosts[2].call("challenges.challenge_all")
        for senders, receivers in (ends[::-1], ends):
            for way, sender in senders.items():
                sender.sendall(b"x")
                assert receivers[way].recv(1) == b"x", way
        apply(world, LOST)
    connect(world.tasks[PEER.task_id], LOST.address).close()


@pytest.mark.parametrize("then", ["refused", "held", "replaced", "resumed"])
def test_both_ends_are_reset_when_the_task_is_given_up(world: World, ends: tuple[Ends, Ends], then: str) -> None:
    near, far = ends
    others = [replace(ENDPOINTS[1], service_id=LOST.service_id)] if then == "replaced" else []
    with cut_off(world, 3):
        apply(world, SUSPENDED, on=(1, 2))
        apply(world, *others, held=then == "held", on=(1, 2))
        assert_reset(near)
    if then == "resumed":
        apply(world, LOST)
    else:
        apply(world, *others, on=(3,))
    world.hosts[2].call("challenges.host_returned")
    assert_reset(far)
