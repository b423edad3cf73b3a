"""What volumes lack, as `doctor`, `volume ls`, `volume why`, events and webhooks tell it."""

from __future__ import annotations

import os

import pytest

from daemon.agent.volumes.space import is_full
from daemon.leader.orchestration.placement.volume_problems import EXAMINED_MAX, FENCED_MS
from daemon.leader.reports.task_status import StatusMerge
from daemon.leader.volume_problems import VolumeProblems
from daemon.monitoring.doctor.cluster_findings import cluster_findings
from daemon.monitoring.events.plan import events_of
from daemon.monitoring.health.cluster_facts import ClusterFacts
from daemon.monitoring.webhooks.events import wants
from daemon.state.draft import Draft
from daemon.workloads.commands.volumes import explain
from proto import objects_pb2 as objects
from proto.control_pb2 import RaftStatusReply
from proto.doctor_pb2 import FINDING_LEVEL_INFO
from proto.host_pb2 import TaskReport
from proto.storage_pb2 import Storage
from proto.webhooks_pb2 import Webhook
from raft.transaction import TransactionBuilder
from spec.volumes.storage import format_state
from tests.daemon.cluster_model import GIB
from tests.daemon.leader.orchestration.placement.volume_model import DOWN, READY, Model
from tests.daemon.plans import transaction_of

COPIED = Storage(driver="image", size_bytes=GIB, copies=1, interval_ms=4_000)


class Watched(Model):
    """With the leader's loop for problems. `stalled`: no copy gets newer."""

    stalled = full = out_of_inodes = False

    def elect(self):
        super().elect()
        self.problems = VolumeProblems(self, lambda: self.now_unix_ms / 1000)

    def run(self, seconds):
        for _ in range(seconds):
            super().run(1)
            if len(builder := transaction_of(self.problems.plan, Draft(self.store, self.now_unix_ms, str))):
                self.apply(builder)

    def _reports(self):
        for node_id, report in super()._reports():
            report.full, report.out_of_inodes = self.full or self.out_of_inodes, self.out_of_inodes
            if self.stalled:
                report.ClearField("copies")
            yield node_id, report

    def name_of(self, node_id):
        return self.store.get(objects.Node, node_id).meta.name

    def findings(self):
        volumes = list(self.store.table(objects.Volume))
        facts = ClusterFacts([], {}, RaftStatusReply(quorum=True), [], [], self.now_unix_ms, volumes=volumes)
        return [each.message for each in cluster_findings(facts) if each.level != FINDING_LEVEL_INFO]

    def sent(self):
        """What a webhook with the default settings gets about volumes."""
        events = (event for batch in self.batches for event in events_of(batch) if event.kind == "volume")
        return [(event.subject, event.action) for event in events if wants(Webhook(), event)]


def test_sound_volumes_have_no_problem_from_their_creation_through_a_move():
    model = Watched(2, data=COPIED)
    model.run(30)
    model.change(move=model.name_of(model.volume().copies[0].node_id))
    model.run(30)
    assert (model.findings(), model.sent(), format_state(model.volume())) == ([], [], "")


@pytest.mark.parametrize(
    ("fault", "words"),
    [
        ("stalled", "lags by more than the interval of 4 s"),
        ("full", "no space left in its 1 GiB"),
        ("out_of_inodes", "no inodes left: it has space, but cannot hold more files"),
        ("cordoned", "no copy can take over: host-2 is cordoned"),
    ],
)
def test_a_problem_is_named_everywhere_and_has_one_event_at_each_end(fault, words):
    model = Watched(data=COPIED)

    def set_fault(on):
        setattr(model, fault, on)
        if fault == "cordoned":
            model.change_node("host-2", availability="AVAILABILITY_CORDONED" if on else "AVAILABILITY_ACTIVE")
        model.run(25)

    set_fault(True)
    (finding,) = model.findings()
    assert finding.startswith("volume shop/data.1: ") and words in finding
    assert words in format_state(model.volume()) and words in next(explain(model.store, "data.1", model.now_unix_ms))
    written = list(model.volume().problems)
    model.elect()
    model.run(15)
    assert list(model.volume().problems) == written
    set_fault(False)
    assert model.findings() == []
    assert model.sent() == [("shop/data.1", "degraded"), ("shop/data.1", "recovered")]


def test_a_copy_on_a_host_that_is_down_cannot_take_over():
    model = Watched(data=COPIED)
    model.change_node("host-2", state=DOWN, state_since_unix_ms=model.now_unix_ms)
    model.run(25)
    assert "volume shop/data.1: no copy can take over: host-2 is down" in model.findings()
    model.change_node("host-2", state=READY)
    model.run(10)
    assert model.findings() == []


def test_a_volume_without_copies_holds_back_the_others_of_its_task():
    model = Watched(data=COPIED, plain=None)
    model.run(15)
    assert model.findings() == ["volume shop/data.1: no copy can take over: volume plain.1 has no copies"]


def test_a_plain_volume_on_a_full_disk_is_named():
    model = Watched(data=None)
    node = objects.Node()
    node.CopyFrom(model.node_of(model.tasks()[0]))
    node.description.storage.pools[0].free_bytes = 0
    model.apply(TransactionBuilder().update(node))
    model.run(1)
    assert model.findings() == ["volume shop/data.1: almost no space left in pool default of host-1"]


def test_every_one_of_many_volumes_is_examined_in_turn():
    count = EXAMINED_MAX + 5
    model = Watched(count, data=Storage(driver="image", size_bytes=GIB // 4 + 1, copies=1))
    for host in ("host-1", "host-2", "host-3"):
        model.change_node(host, availability="AVAILABILITY_CORDONED")
    model.run(30)
    assert sum("no copy can take over" in each for each in model.findings()) == count


@pytest.mark.parametrize(("voters", "warned"), [(["host-1"], True), (["host-1", "host-2", "host-3"], False)])
def test_with_one_voter_deploy_and_why_say_that_nothing_fails_over_from_it(voters, warned):
    model = Watched(data=COPIED)
    for host in voters:
        model.change_node(host, voter=True)
    model.run(20)

    def why():
        return " ".join(explain(model.store, "data.1", model.now_unix_ms))

    assert any("fewer than three voters" in each for each in model.deploy(model.app).warnings) == warned
    assert ("host-2 can take over" not in why()) == bool(model.findings()) == warned
    model.change(move="host-2")
    model.run(20)
    assert "host-1 can take over" in why() and not model.findings()
    assert ("loss or reboot of host-1" in why()) == warned


@pytest.mark.parametrize(
    ("blocks", "free", "inodes", "free_inodes", "was_full", "full"),
    [
        (1000, 9, 100, 100, False, True),
        (1000, 15, 100, 100, False, False),
        (1000, 15, 100, 100, True, True),
        (1000, 20, 0, 0, True, False),
        (1000, 500, 100, 0, False, True),
        (1 << 30, 1 << 20, 100, 100, False, False),
    ],
)
def test_when_a_file_system_is_full(blocks, free, inodes, free_inodes, was_full, full):
    status = os.statvfs_result((4096, 4096, blocks, free, free, inodes, free_inodes, free_inodes, 0, 255))
    assert is_full(status, was_full) == full


@pytest.mark.parametrize("lost", [False, True])
def test_a_kill_by_the_fence_is_a_problem_for_an_hour(lost):
    model = Watched(data=COPIED)
    task = model.alive()[0]
    if lost:
        model.change_node("host-1", state=DOWN)
        model.run(5)
        model.change_node("host-1", state=READY)
    status = objects.TaskStatus(state="TASK_STATE_FAILED", fenced_volume_id=model.volume().meta.id, message="killed")
    merge = StatusMerge(Draft(model.store, model.now_unix_ms, str))
    merge.add(task.node_id, [TaskReport(task_id=task.meta.id, status=status, gone=True)])
    model.apply(merge.draft.builder())
    model.run(3)
    assert [each.message for each in model.volume().problems] == [f"task {task.meta.name} was killed"]
    assert [each.attempt for each in model.alive()] == [task.attempt]
    model.now_unix_ms += FENCED_MS
    model.elect()
    model.run(3)
    assert not model.volume().problems
