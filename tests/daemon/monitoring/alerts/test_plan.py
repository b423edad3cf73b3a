"""Durations, writes and bounds of stored alerts."""

from __future__ import annotations

import pytest

from daemon.monitoring.alerts import plan as alerts_plan
from daemon.monitoring.alerts.durations import Durations
from daemon.monitoring.alerts.log_lines import sanitize_log_line
from daemon.monitoring.alerts.plan import Observation, plan_alerts
from daemon.monitoring.health.problems import Problem
from daemon.state.draft import Draft
from proto import objects_pb2 as objects
from proto.alerts_pb2 import ALERT_SEVERITY_CRITICAL, Alert
from spec.alerts import BELOW_REPLICAS, HOST_DOWN, JOB_FAILED, OOM_KILL
from tests.daemon.cluster_model import ClusterModel
from tests.daemon.plans import transaction_of


class Leader:
    def __init__(self) -> None:
        self.model, self.durations = ClusterModel(1), Durations()
        self.now_s, self.clock_ms, self.writes = 0, 10**12, 0

    def sees(self, problems: list[Problem], seconds: int) -> list[int]:
        """The states of the alerts afterwards."""
        store, found = self.model.store, {each.key: each for each in problems}
        for _ in range(seconds // 5):
            self.now_s, self.clock_ms = self.now_s + 5, self.clock_ms + 5000
            self.durations.note(found, store.table(Alert), self.now_s, self.clock_ms)
            look = Observation(found, self.durations, self.now_s)
            if builder := transaction_of(plan_alerts, Draft(store, self.clock_ms, self.model.new_id), look, {}):
                self.model.now_unix_ms = self.clock_ms
                self.model.apply(builder)
                self.writes += 1
        return [each.state for each in store.table(Alert)]


def of_service(name: str, number: int = 0, tenant: str = "default", **more: object) -> Problem:
    meta = objects.Meta(id=f"{tenant}-{number}", name="web", tenant=tenant)
    return Problem(name, objects.Service(meta=meta, app="shop"), **more)


def test_only_changes_of_state_are_written() -> None:
    leader = Leader()
    assert leader.sees([of_service(BELOW_REPLICAS)], 10) == leader.sees([], 20) == []
    for number in range(20):
        leader.sees([of_service(BELOW_REPLICAS, reason=str(number))], 5)
    leader.sees([of_service(BELOW_REPLICAS)], 700)
    assert leader.sees([], 25) == leader.sees([of_service(BELOW_REPLICAS)], 5) == [Alert.STATE_FIRING]
    assert (leader.sees([], 40), leader.writes) == ([Alert.STATE_RESOLVED], 3)
    leader.clock_ms += alerts_plan.RESOLVED_MS_MAX
    assert leader.sees([], 5) == []


def test_a_firing_alert_follows_its_problem_at_a_bounded_rate_and_keeps_its_severity() -> None:
    leader = Leader()
    leader.sees([of_service(JOB_FAILED, critical=True)], 5)
    for number in range(1, 25):
        leader.sees([of_service(JOB_FAILED, reason=str(number), advice=f"step {number}")], 5)
    (alert,) = leader.model.store.table(Alert)
    assert (alert.reason, alert.severity, leader.writes) == ("24", ALERT_SEVERITY_CRITICAL, 5)
    assert alert.advice == "step 24"


@pytest.mark.parametrize(("name", "present_s", "absent_s"), [(HOST_DOWN, 60, 60), (OOM_KILL, 600, 120)])
def test_a_problem_that_has_come_back_once_stays_one_alert(name: str, present_s: int, absent_s: int) -> None:
    leader = Leader()
    for _ in range(8):
        leader.sees([of_service(name)], present_s)
        states = leader.sees([], absent_s)
    assert sorted(states) == [Alert.STATE_FIRING, Alert.STATE_RESOLVED]
    assert leader.sees([], absent_s + 20) == [Alert.STATE_RESOLVED] * 2


def test_a_jump_of_the_clock_fires_nothing_and_an_election_loses_no_time() -> None:
    leader, problems = Leader(), [of_service(BELOW_REPLICAS)]
    leader.sees(problems, 60)
    leader.clock_ms += 3_600_000
    assert leader.sees(problems, 30) == [Alert.STATE_PENDING]
    leader.clock_ms -= 3_600_000
    leader.durations = Durations()
    assert leader.sees(problems, 30) == [Alert.STATE_PENDING]
    assert leader.sees(problems, 10) == [Alert.STATE_FIRING]


def test_one_tenant_leaves_room_for_others() -> None:
    leader = Leader()
    flood = [of_service(JOB_FAILED, number, "red") for number in range(600)]
    assert leader.sees(flood, 15) == [Alert.STATE_FIRING] * alerts_plan.OPEN_OF_TENANT_MAX
    others = [of_service(JOB_FAILED), Problem(HOST_DOWN, objects.Node(meta=objects.Meta(id="1")))]
    assert leader.sees([*flood, *others], 35) == [Alert.STATE_FIRING] * (alerts_plan.OPEN_OF_TENANT_MAX + 2)
    assert leader.sees([], 25) == [Alert.STATE_RESOLVED] * alerts_plan.RESOLVED_MAX


def test_log_lines_are_short_and_plain() -> None:
    assert sanitize_log_line(b"\x1b[31mred\x1b[0m\x07\xff token=abc\r") == "red   token=***"
    assert len(sanitize_log_line("é ".encode() * 100_000).encode()) < 310


def test_alerts_of_an_app_that_end_a_moment_apart_are_resolved_together() -> None:
    leader = Leader()
    first, second = of_service(BELOW_REPLICAS), of_service(BELOW_REPLICAS, 1)
    assert leader.sees([first, second], 200) == leader.sees([second], 10) == [Alert.STATE_FIRING] * 2
    states = [set(leader.sees([], 5)) for _ in range(10)]
    assert all(len(each) == 1 for each in states) and states[-1] == {Alert.STATE_RESOLVED}
