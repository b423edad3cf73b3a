"""A leader that got no processor for a while holds that against nobody."""

from __future__ import annotations

from daemon.leader.liveness.plan import Limits, LivenessSignals, plan_liveness
from daemon.node.clock import ProcessClock
from daemon.state.draft import Draft
from proto import objects_pb2 as objects
from tests.daemon.cluster_model import ClusterModel
from tests.daemon.plans import transaction_of

LIMITS = Limits(down_s=3.0, restart_s=10.0)


class Clock:
    def __init__(self) -> None:
        self.now_s = 1000.0

    def __call__(self) -> float:
        return self.now_s


def test_a_leader_that_slept_takes_nobody_down_and_one_that_ran_does() -> None:
    clock, model = Clock(), ClusterModel(3)
    time = ProcessClock(clock)
    started_s = time.now()
    heard = {node.meta.id: started_s for node in model.store.table(objects.Node)}
    signals = LivenessSignals(heard, started_s, unanswered_s=dict.fromkeys(heard, started_s + 0.1))
    clock.now_s += 60  # reports have come meanwhile, and are read after this
    assert not len(transaction_of(plan_liveness, Draft(model.store, 0, str), signals, LIMITS, time.now()))
    for _ in range(3):
        clock.now_s += 1
        time.now()
    assert len(transaction_of(plan_liveness, Draft(model.store, 0, str), signals, LIMITS, time.now())) == 3


def test_a_gap_longer_than_a_tick_counts_for_half_of_one() -> None:
    clock = Clock()
    time = ProcessClock(clock)
    clock.now_s += 1
    assert time.now() == 1001
    clock.now_s += 1.5
    assert time.now() == time.now() == 1001.5
