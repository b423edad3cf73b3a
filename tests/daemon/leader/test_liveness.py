"""The leader probes a host before it declares it down. Hosts are addresses of loopback, which refuse connections."""

from __future__ import annotations

import socket
from collections import Counter
from types import SimpleNamespace

import pytest
import trio

from daemon.leader.liveness import Liveness
from daemon.leader.liveness_plan import Limits
from proto import objects_pb2 as objects
from proto.process.sockets import Sockets
from tests.daemon.cluster_model import ClusterModel

READY, SILENT, DOWN = objects.NODE_STATE_READY, objects.NODE_STATE_SILENT, objects.NODE_STATE_DOWN
ELECTED_S = 100.0


def states_at(times_s: list[float], address: str, heard_s: float, count: int = 1) -> list[Counter]:
    """After each of these rounds of a leader, between which its probes end."""
    model, now_s = ClusterModel(0), ELECTED_S

    async def carry_out(plan):
        if len(builder := plan(model.store, model.now_unix_ms)):
            model.apply(builder)

    async def main(port: int) -> list[Counter]:
        nonlocal now_s
        heard = {model.add_node(f"n{n}").meta.id: heard_s for n in range(count)}
        for n in range(count):
            model.change_node(f"n{n}", address=address, api_port=port)
        writer, found = SimpleNamespace(store=model.store, carry_out=carry_out), []
        async with trio.open_nursery() as nursery:
            old_builds = dict.fromkeys(heard, 0.0)
            liveness = Liveness(
                writer, Limits(3.0, 10.0), lambda: now_s, nursery, heard, {}, False, Sockets(), old_builds
            )
            for time_s in times_s:
                now_s = time_s
                await liveness.work()
                found.append(Counter(node.state for node in model.store.table(objects.Node)))
                while nursery.child_tasks:
                    await trio.sleep(0.001)
        return found

    with socket.socket() as nobody:
        nobody.bind(("127.0.0.1", 0))
        return trio.run(main, nobody.getsockname()[1])


@pytest.mark.parametrize("election_s", [4.0, 60.0])
def test_the_former_leader_has_its_time_to_restart_after_a_slow_election(election_s: float) -> None:
    states = states_at([100.0, 100.25, 109.5, 110.25], "127.0.0.1", ELECTED_S - election_s)
    assert states == [{READY: 1}, {SILENT: 1}, {SILENT: 1}, {DOWN: 1}]


def test_a_host_is_down_as_soon_as_its_probe_has_failed(caplog: pytest.LogCaptureFixture) -> None:
    assert states_at([100.0, 100.25, 100.5], "no address", ELECTED_S - 4) == [{READY: 1}, {DOWN: 1}, {DOWN: 1}]
    assert caplog.messages == ["host n0 is down: not heard of for more than 3 s"]


def test_all_daemons_of_a_large_cluster_may_restart_at_once() -> None:
    assert states_at([101.75, 102.0, 103.25], "127.0.0.1", ELECTED_S, 600)[-1] == {SILENT: 600}
