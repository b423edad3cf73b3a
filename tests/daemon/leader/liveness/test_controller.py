"""The leader probes a host before it declares it down. Hosts are addresses of loopback, which refuse connections."""

from __future__ import annotations

import random
import socket
from collections import Counter
from types import SimpleNamespace

import pytest
import trio
import trio.testing

from daemon.leader.liveness import plan as liveness_plan
from daemon.leader.liveness.controller import SWEEP_HOSTS, LivenessController
from daemon.leader.liveness.hold import is_blind
from daemon.leader.liveness.plan import Limits, plan_liveness
from daemon.state.draft import Draft
from proto import objects_pb2 as objects
from proto.process.sockets import Sockets
from tests.daemon.cluster_model import ClusterModel
from tests.daemon.plans import transaction_of

READY, SILENT, DOWN = objects.NODE_STATE_READY, objects.NODE_STATE_SILENT, objects.NODE_STATE_DOWN
ELECTED_S = 100.0


def states_at(times_s: list[float], address: str, heard_s: float, count: int = 1) -> list[Counter]:
    """After each of these rounds of a leader, between which its probes end."""
    model, now_s = ClusterModel(0), ELECTED_S

    async def commit(plan):
        if len(builder := transaction_of(plan, Draft(model.store, model.now_unix_ms, str))):
            model.apply(builder)

    async def main(port: int) -> list[Counter]:
        nonlocal now_s
        heard = {model.add_node(f"n{n}").meta.id: heard_s for n in range(count)}
        for n in range(count):
            model.change_node(f"n{n}", address=address, api_port=port)
        writer, found = SimpleNamespace(store=model.store, commit=commit), []
        async with trio.open_nursery() as nursery:
            old_builds = dict.fromkeys(heard, 0.0)
            liveness = LivenessController(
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
    assert caplog.messages == ["host n0 is down: no heartbeat for more than 3 s"]


def test_all_daemons_of_a_large_cluster_may_restart_at_once() -> None:
    assert states_at([101.75, 102.0, 103.25], "127.0.0.1", ELECTED_S, 600)[-1] == {SILENT: 600}


class Fleet:
    """Hosts that report until they are silenced, and a leader that looks at them every second."""

    def __init__(self, count: int, nursery: trio.Nursery) -> None:
        self.model, self.now_s = ClusterModel(0), ELECTED_S
        self.node_ids = [self.model.add_node(f"n{n}").meta.id for n in range(count)]
        self.store, self.limits = self.model.store, Limits(3.0, 10.0, hold_s=20.0)
        self.heard, self.heartbeats_s = {}, {}
        self.silent: set[str] = set()
        self.kernels_answer = False
        self.liveness = LivenessController(
            self, self.limits, lambda: self.now_s, nursery, self.heard, {}, False, self, self.heartbeats_s
        )

    async def answers(self, *_: object) -> bool:
        return self.kernels_answer

    async def commit(self, plan) -> None:
        if len(builder := transaction_of(plan, Draft(self.store, self.model.now_unix_ms, str))):
            self.model.apply(builder)

    async def second(self) -> None:
        self.now_s += 1
        self.model.now_unix_ms += 1000
        self.heard.update({each: self.now_s for each in self.node_ids if each not in self.silent})
        for _ in range(2):
            await self.liveness.work()
            await trio.testing.wait_all_tasks_blocked()


@pytest.mark.parametrize("seed", range(3))
def test_judging_the_suspects_leaves_nothing_for_a_look_at_all_hosts(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("daemon.leader.liveness.controller.SWEEP_HOSTS", 1)

    async def main() -> None:
        chance, seen = random.Random(seed), set()
        async with trio.open_nursery() as nursery:
            fleet = Fleet(60, nursery)
            fleet.heartbeats_s.update({each: chance.choice((0, 2)) for each in fleet.node_ids})
            for second in range(150):
                if second % 25 == 0:
                    fleet.silent = set(chance.sample(fleet.node_ids, chance.choice((3, 10, 30, 55))))
                    fleet.kernels_answer = chance.random() < 0.4
                fleet.silent ^= {chance.choice(fleet.node_ids)}
                await fleet.second()
                liveness, draft = fleet.liveness, Draft(fleet.store, fleet.model.now_unix_ms, str)
                hold = liveness.hold_left_s(), is_blind(liveness._hold, fleet.limits, fleet.now_s)
                assert not len(
                    transaction_of(plan_liveness, draft, liveness._signals, fleet.limits, fleet.now_s, None, *hold)
                )
                seen |= {node.state for node in fleet.store.table(objects.Node)}
        assert {READY, DOWN} <= seen

    trio.run(main)


def test_a_calm_round_judges_few_hosts_however_many_are_up_or_down(monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        async with trio.open_nursery() as nursery:
            fleet, judged = Fleet(250, nursery), []
            fleet.silent = set(fleet.node_ids[:50])
            for _ in range(6):
                await fleet.second()
            assert Counter(node.state for node in fleet.store.table(objects.Node)) == {READY: 200, DOWN: 50}
            real = liveness_plan._evaluate
            monkeypatch.setattr(liveness_plan, "_evaluate", lambda *given: judged.append(1) or real(*given))
            await fleet.liveness.work()
            assert len(judged) <= SWEEP_HOSTS

    trio.run(main)
