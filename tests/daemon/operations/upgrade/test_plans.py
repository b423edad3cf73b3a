"""Which packages a cluster takes, what counts as healthy, and what the leader does about a host that stops."""

from __future__ import annotations

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from daemon.agent.project_file_access import may_read
from daemon.leader.feature_level.plan import next_level
from daemon.leader.liveness.plan import Limits, LivenessSignals, plan_liveness
from daemon.leader.reports.shutdown import plan_shutdowns
from daemon.node.errors import Refused
from daemon.operations.maintenance.safety import VoterHealth, host_obstacles
from daemon.operations.upgrade.admission import admit_package
from daemon.operations.upgrade.health import problem
from daemon.state.draft import Draft
from daemon.state.images import unused_images
from proto import objects_pb2 as objects
from proto.control_pb2 import LocalStatusReply as Status
from proto.formats.packages import signed_text
from proto.maintenance_pb2 import Maintenance, MaintenanceSpec
from proto.nodes_pb2 import DaemonLife
from proto.packages_pb2 import FairwayPackage, Signer
from raft.transaction import TransactionBuilder
from tests.daemon.cluster_model import ClusterModel
from tests.daemon.plans import transaction_of

KEY, DIGEST = Ed25519PrivateKey.generate(), "a" * 64
META = objects.Meta(id="x", name="x")


def node_of(model: ClusterModel) -> objects.Node:
    return next(iter(model.store.table(objects.Node)))


def report(model: ClusterModel, life: DaemonLife, **more: object) -> None:
    node = objects.Node()
    node.CopyFrom(node_of(model))
    node.MergeFrom(objects.Node(**more))
    node.life.CopyFrom(life)
    model.apply(TransactionBuilder().update(node))


@pytest.mark.parametrize(
    ("signature", "words"),
    [
        (b"", "is missing"),
        (b"short", "64 bytes"),
        (KEY.sign(signed_text("b" * 64)), "another file"),
        (Ed25519PrivateKey.generate().sign(signed_text(DIGEST)), "another key"),
        (KEY.sign(signed_text(DIGEST)), "not been uploaded"),
    ],
    ids=range(5),
)
def test_packages_that_are_refused(signature: bytes, words: str) -> None:
    model, pem = ClusterModel(1), KEY.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)
    model.apply(TransactionBuilder().create(Signer(meta=META, public_key=pem.decode().splitlines()[1])))
    with pytest.raises(Refused, match=words):
        admit_package(model.store, FairwayPackage(name="a.deb", sha256=DIGEST, signature=signature), dry_run=False)


@pytest.mark.parametrize(("state", "kept"), [(Maintenance.STATE_PAUSED, True), (Maintenance.STATE_DONE, False)])
def test_workers_get_a_package_while_its_run_is_open(state: int, kept: bool) -> None:
    model, spec = ClusterModel(1), MaintenanceSpec(package=FairwayPackage(files_digest=DIGEST))
    model.apply(TransactionBuilder().create(Maintenance(meta=META, spec=spec, state=state)))
    model.apply(TransactionBuilder().create(objects.Image(meta=META, manifest_digest=DIGEST)))
    assert may_read(model.store, "a worker", DIGEST) == kept
    assert all(image.manifest_digest != DIGEST for image in unused_images(model.store)) == kept


def test_voters_are_upgraded_one_at_a_time() -> None:
    five, spec = VoterHealth("a", frozenset("abcdx"), frozenset("abcdx")), MaintenanceSpec(package={"name": "a.deb"})
    assert list(host_obstacles(objects.Node(meta=META), spec, {}, five, ["b"]))
    assert not list(host_obstacles(objects.Node(meta=META), spec, {}, five, ["a worker"]))


@pytest.mark.parametrize(
    ("before", "now", "healthy"),
    [
        (Status(), None, False),
        (None, Status(phase="starting"), False),
        (None, Status(phase="member"), True),
        (Status(node_id="a"), Status(phase="new"), False),
        (Status(), Status(not_working=[Status.PART_NETWORK]), False),
        (Status(not_working=[Status.PART_CONSENSUS]), Status(not_working=[Status.PART_CONSENSUS]), True),
    ],
)
def test_all_must_work_that_worked_before(before: Status | None, now: Status | None, healthy: bool) -> None:
    assert (not problem(before, now)) == healthy


@pytest.mark.parametrize(
    ("upgrading", "silent_s", "kernel_answers", "state"),
    [
        (True, 60, True, objects.NODE_STATE_SILENT),
        (True, 121, True, objects.NODE_STATE_DOWN),
        (True, 4, False, objects.NODE_STATE_DOWN),
        (False, 11, True, objects.NODE_STATE_DOWN),
    ],
)
def test_a_host_has_time_to_go_back(upgrading: bool, silent_s: float, kernel_answers: bool, state: int) -> None:
    model = ClusterModel(1)
    report(model, DaemonLife(upgrading=upgrading, stop=DaemonLife.STOP_DAEMON))
    signals = (
        LivenessSignals({}, 0.0, {node_of(model).meta.id: silent_s}) if kernel_answers else model.heard({}, silent_s)
    )
    model.apply(
        transaction_of(plan_liveness, Draft(model.store, model.now_unix_ms, str), signals, Limits(3, 10), silent_s)
    )
    assert node_of(model).state == state


@pytest.mark.parametrize("upgrading", [True, False])
def test_the_level_waits_for_the_end_of_a_trial(upgrading: bool) -> None:
    model = ClusterModel(1)
    report(model, DaemonLife(upgrading=upgrading), description={"feature_level": 99})
    assert (next_level(model.store, [node_of(model).meta.id], 99) < 99) == upgrading


@pytest.mark.parametrize("before", [objects.AVAILABILITY_ACTIVE, objects.AVAILABILITY_CORDONED])
def test_a_shutdown_drains_until_the_host_is_back(before: int) -> None:
    model = ClusterModel(1)
    report(model, DaemonLife(stop=DaemonLife.STOP_HOST_DRAINED), availability=before)
    model.apply(transaction_of(plan_shutdowns, Draft(model.store, 1, str)))
    assert node_of(model).availability == objects.AVAILABILITY_DRAINING and not len(
        transaction_of(plan_shutdowns, Draft(model.store, 2, str))
    )
    report(model, DaemonLife())
    model.apply(transaction_of(plan_shutdowns, Draft(model.store, 3, str)))
    assert node_of(model).availability == before
