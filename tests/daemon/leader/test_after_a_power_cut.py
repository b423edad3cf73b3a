"""A power cut of all hosts: tasks wait for their hosts for a while, and are spread again when one comes back late."""

from __future__ import annotations

from collections import Counter

import pytest

from daemon.leader.liveness.plan import Limits, plan_liveness
from daemon.leader.orchestration.balancing.rebalance import QUIET_PERIOD_MS, Round, plan_rebalancing
from daemon.leader.reports.task_status import StatusMerge
from daemon.monitoring.doctor.cluster_findings import cluster_findings
from daemon.monitoring.health.cluster_facts import ClusterFacts
from daemon.state.draft import Draft
from daemon.state.network.endpoints import endpoints
from daemon.state.tasks.lifecycle import ended
from proto import objects_pb2 as objects
from proto.control_pb2 import RaftStatusReply
from proto.host_pb2 import TaskReport
from proto.rules.levels import FEATURE_LEVEL
from raft.transaction import TransactionBuilder
from tests.daemon.cluster_model import ClusterModel, app_spec, service_spec
from tests.daemon.leader.orchestration.services.replicas import running
from tests.daemon.plans import run_plan, transaction_of
from tests.daemon.rollouts import PAUSE, ROLLBACK, Rollout, rollout, updated

LIMITS = Limits(down_s=3.0, restart_s=10.0, return_s=60.0)


class PowerCut:
    """Three hosts with three tasks of a service each, without power; `back` brings one up again."""

    def __init__(self, **fields: object) -> None:
        self.model = ClusterModel(3)
        (cluster,) = self.model.store.table(objects.Cluster)
        levelled = objects.Cluster()
        levelled.CopyFrom(cluster)
        levelled.feature_level = FEATURE_LEVEL
        self.model.apply(TransactionBuilder().update(levelled))
        self.model.completes = lambda task: False
        self.model.deploy(app_spec(web=service_spec(9, **fields)))
        self.model.settle()
        self.model.now_unix_ms += 60_000
        self.began_unix_ms = self.model.now_unix_ms
        self.up: set[str] = set()

    def back(self, host: str, judged: bool = True) -> None:
        """Its daemon finds no container running."""
        self.up.add(host)
        if judged:
            self.judge()
        merge = StatusMerge(Draft(self.model.store, self.model.now_unix_ms, str))
        status = objects.TaskStatus(state=objects.TASK_STATE_FAILED, exit_code=255, end_unseen=True)
        for task in self.model.store.table(objects.Task).by("node", f"node-{host}"):
            if not ended(task):
                merge.add(f"node-{host}", [TaskReport(task_id=task.meta.id, status=status)])
        self.model.apply(merge.draft.builder())

    def judge(self, first: bool = True) -> None:
        now_s = self.seconds
        signals = self.model.heard({f"node-{host}": now_s for host in self.up}, now_s, first)
        builder = transaction_of(
            plan_liveness, Draft(self.model.store, self.model.now_unix_ms, str), signals, LIMITS, now_s
        )
        if len(builder):
            self.model.apply(builder)

    @property
    def seconds(self) -> float:
        return (self.model.now_unix_ms - self.began_unix_ms) / 1000

    def run(self, until_s: float, first: bool = True) -> None:
        while self.seconds < until_s:
            self.judge(first)
            self.model.plan()
            self.model.host_step(self.up)
            self.model.now_unix_ms += 500

    def findings(self) -> list[str]:
        store = self.model.store
        (cluster,) = store.table(objects.Cluster)
        facts = ClusterFacts(
            list(store.table(objects.Node)),
            {},
            RaftStatusReply(voter_count=3, voters_up=3, quorum=True),
            [],
            list(store.table(objects.Task)),
            self.model.now_unix_ms,
            rebalance_pending=cluster.rebalancing.after_return,
        )
        return [each.message for each in cluster_findings(facts) if each.check == "hosts"]


def test_tasks_wait_for_hosts_that_come_back_one_by_one() -> None:
    cut = PowerCut()
    cut.back("host-1")
    cut.run(20)
    model = cut.model
    assert Counter(model.hosts("web")) == {"host-1": 3, "host-2": 3, "host-3": 3}
    assert len(model.serving("web")) == 3
    assert {endpoint.node_id for endpoint in endpoints(model.store)} == {"node-host-1"}
    (said, _) = cut.findings()
    assert "3 of its tasks wait for it, and start elsewhere in 41 s" in said or "in 40 s" in said
    cut.back("host-2")
    cut.run(40, first=False)  # another leader keeps to it
    cut.back("host-3")
    cut.run(80)
    assert Counter(model.hosts("web")) == {"host-1": 3, "host-2": 3, "host-3": 3}
    assert len(model.serving("web")) == 9
    assert not cut.findings()


def test_the_wait_has_an_end_and_a_late_host_gets_its_share_again() -> None:
    cut = PowerCut()
    cut.back("host-1")
    cut.back("host-2")
    cut.run(59)
    model = cut.model
    assert len(model.serving("web")) == 6
    cut.run(75)
    assert len(model.serving("web")) == 9
    assert "host-3" not in model.hosts("web")
    assert "its tasks move elsewhere" in cut.findings()[0]
    cut.back("host-3")
    cut.run(80)
    assert "came back late" in cut.findings()[0]
    round_ = Round()
    for _ in range(QUIET_PERIOD_MS * 3 // 500):
        look, builder = run_plan(
            plan_rebalancing, Draft(model.store, model.now_unix_ms, model.new_id), round_, lambda: False
        )
        round_ = look.round
        if len(builder):
            model.apply(builder)
        cut.run(cut.seconds + 0.5)
        assert len(model.serving("web")) >= 9
    assert Counter(model.hosts("web")) == {"host-1": 3, "host-2": 3, "host-3": 3}
    assert not cut.findings()


@pytest.mark.parametrize("kind", [objects.SERVICE_KIND_REPLICATED, objects.SERVICE_KIND_JOB])
def test_short_power_cuts_use_up_no_retries(kind: int) -> None:
    policy = objects.RestartPolicy(condition=objects.RestartPolicy.CONDITION_ON_FAILURE, max_attempts=1)
    cut = PowerCut(kind=kind, restart=policy)
    cut.up = {"host-1", "host-2", "host-3"}
    for _ in range(3):
        cut.back("host-2")
        cut.run(cut.seconds + 5, first=False)
    assert [task.attempt for task in cut.model.alive()] == [0] * 9


@pytest.mark.parametrize("action", [PAUSE, ROLLBACK])
def test_a_short_power_cut_does_not_fail_a_rollout(action: int) -> None:
    cut = PowerCut()
    cut.up = {"host-1", "host-2", "host-3"}
    cut.model.deploy(app_spec(web=updated(2, 9, parallelism=0, failure_action=action, monitor_ms=30_000)))
    cut.run(10, first=False)
    cut.back("host-2")
    cut.run(60, first=False)
    assert (rollout(cut.model).state, rollout(cut.model).back_to) == (Rollout.STATE_DONE, 0)
    assert running(cut.model) == ["2"] * 9


def test_a_host_that_reports_before_it_counts_as_ready_gets_its_tasks_again() -> None:
    cut = PowerCut()
    cut.back("host-1")
    cut.back("host-2")
    cut.run(20)
    cut.back("host-3", judged=False)
    for _ in range(3):
        cut.model.plan()
    cut.run(40)
    assert Counter(cut.model.hosts("web")) == {"host-1": 3, "host-2": 3, "host-3": 3}


def test_nobody_waits_for_a_host_that_fails_alone_or_was_down_before() -> None:
    cut = PowerCut()
    cut.up = {"host-1", "host-2", "host-3"}
    cut.run(5)
    cut.up.remove("host-3")
    cut.run(12, first=False)
    assert len(cut.model.serving("web")) == 9
    assert "host-3" not in cut.model.hosts("web")
    cut.judge(first=True)
    assert not any(node.awaited_until_unix_ms for node in cut.model.store.table(objects.Node))
