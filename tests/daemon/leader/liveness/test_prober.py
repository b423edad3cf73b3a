"""A kernel answers for a daemon that hangs, and for one that is not there."""

from __future__ import annotations

import socket

import trio

from daemon.leader.liveness.prober import PROBES_AT_ONCE_MAX, HostProber
from proto import objects_pb2 as objects
from proto.process.sockets import Sockets

PATIENT_S = 60.0
answers = Sockets().answers


def test_a_port_that_nobody_serves_answers_for_its_kernel() -> None:
    trio.run(ports_that_nobody_serves)


async def ports_that_nobody_serves() -> None:
    with socket.socket() as hangs:
        hangs.bind(("127.0.0.1", 0))
        port = hangs.getsockname()[1]
        assert await answers("127.0.0.1", port, PATIENT_S)  # refused: nobody listens yet
        hangs.listen()
        assert await answers("127.0.0.1", port, PATIENT_S)  # accepted by the kernel alone
    assert await answers("::1", port, PATIENT_S)
    assert not await answers("no address", port, PATIENT_S)


def test_an_answer_counts_though_the_leader_stood_still_for_the_whole_wait() -> None:
    with socket.create_server(("127.0.0.1", 0)) as hangs:
        assert trio.run(answers, "127.0.0.1", hangs.getsockname()[1], 0.0)


def test_a_kernel_that_drops_the_connection_gives_no_answer() -> None:
    with socket.create_server(("127.0.0.1", 0), backlog=0) as full, socket.create_connection(full.getsockname()):
        assert not trio.run(answers, *full.getsockname(), 0.05)


def test_many_silent_hosts_are_asked_a_bounded_number_at_once() -> None:
    trio.run(many_silent_hosts)


async def many_silent_hosts() -> None:
    with socket.socket() as nobody:
        nobody.bind(("127.0.0.1", 0))
        nodes = [
            objects.Node(meta=objects.Meta(id=f"n{i}"), address="127.0.0.1", api_port=nobody.getsockname()[1])
            for i in range(PROBES_AT_ONCE_MAX + 5)
        ]
        prober = HostProber(lambda: 7.0, 3.0, Sockets())
        async with trio.open_nursery() as nursery:
            prober.probe_hosts(nursery, nodes)
            prober.probe_hosts(nursery, nodes)
            assert len(nursery.child_tasks) == PROBES_AT_ONCE_MAX
        assert set(prober.answered_s.values()) == {7.0} and len(prober.answered_s) == PROBES_AT_ONCE_MAX
        async with trio.open_nursery() as nursery:
            prober.probe_hosts(nursery, nodes)
        assert len(prober.answered_s) == len(nodes)
