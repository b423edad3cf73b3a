"""Pools, moves, leases and failover, with the real planners and hosts that do what they are told."""

from __future__ import annotations

import pytest

from daemon.node.errors import Refused
from daemon.state.draft import Draft
from daemon.workloads.commands.services import plan_remove_app
from daemon.workloads.commands.volumes import explain
from daemon.workloads.trash.plan import plan_trash
from proto import control_pb2 as control
from proto import objects_pb2 as objects
from proto.storage_pb2 import Storage, VolumeReport
from tests.daemon.cluster_model import GIB
from tests.daemon.leader.orchestration.placement.volume_model import COPIED, DOWN, READY, Model
from tests.daemon.plans import transaction_of

DAY_MS = 86_400_000


def test_pools_are_not_overcommitted():
    model = Model(4, data=Storage(driver="image", size_bytes=3 * GIB))
    assert model.hosts() == ["host-1", "host-2", "host-3"]
    assert "have no pool default with 3 GiB left" in model.alive()[3].status.message
    with pytest.raises(Refused, match="has 2 GiB left"):
        model.change(grow_bytes=6 * GIB)


def test_copies_of_xfs_need_reflinks():
    model = Model(data=Storage(driver="image", size_bytes=GIB, copies=1, file_system="xfs"))
    assert "on xfs or btrfs" in model.alive()[0].status.message


def test_copies_of_ext4_need_event_tracing():
    plain = Storage(driver="image", size_bytes=GIB, file_system="ext4")
    model = Model(data=plain)
    for name in ("host-1", "host-2", "host-3"):
        storage = {"file_systems": ["ext4"], "lacks_tracing": name == "host-1"}
        model.change_node(name, description={"storage": storage})
    model.run(6)
    assert model.hosts() == ["host-1"]
    model.app.volumes["data"].storage.copies = 1
    with pytest.raises(Refused, match="host-1 has no event tracing"):
        model.deploy(model.app)
    model.change(move="host-3")
    model.run(6)
    model.deploy(model.app)
    model.run(6)
    assert (model.hosts(), [each.node_id for each in model.volume().copies]) == (["host-3"], ["node-host-2"])


@pytest.mark.parametrize("removed", [False, True])
def test_nobody_takes_over_before_the_lease_has_run_out(removed):
    model = Model(data=COPIED, wal=COPIED)
    model.remove_node("host-1") if removed else model.change_node("host-1", state=DOWN)
    model.run(12)
    assert (model.hosts(), model.volume().claim.number) == ([], 1)
    model.run(2)
    assert (model.hosts(), model.volume().claim.number) == (["host-2"], 2)
    assert (model.volume().failover.loss_ms, len(model.lost())) == (500, 0 if removed else 2)
    assert removed or "0.5 s of changes are lost, and up to 10 s more" in " ".join(explain(model.store, "data.1", 0))
    before = model.volume()
    assert model.renew("node-host-1", {before.meta.id: 1}) == {}
    assert model.renew("node-host-3", {before.meta.id: 2}) == {}
    model.report(("node-host-1", VolumeReport(volume_id=before.meta.id, claim=2, problem="not mine")))
    assert model.volume() == before


def test_a_new_leader_counts_the_whole_lease_again():
    model = Model(data=COPIED)
    model.change_node("host-1", state=DOWN)
    model.run(10)
    model.elect()
    model.run(13)
    assert model.hosts() == []
    model.run(2)
    assert model.hosts() == ["host-2"]


def test_a_volume_waits_for_its_host_where_no_copy_is_up():
    model = Model(data=COPIED)
    for host in ("host-1", "host-2"):
        model.change_node(host, state=DOWN)
    model.run(15)
    assert {"host-2 is down.", "host-3 has no complete copy."} <= {*explain(model.store, "data.1", 0)}
    model.change_node("host-1", state=READY)
    model.run(4)
    assert (model.hosts(), model.lost()) == (["host-1"], [])


def test_force_explains_its_risk():
    model = Model(data=COPIED)
    model.change_node("host-1", state=DOWN)
    with pytest.raises(Refused, match="both write until its lease runs out"):
        model.change(move="host-2")
    with pytest.raises(Refused, match="no complete copy"):
        model.change(move="host-3", force=True)
    model.change(move="host-2", force=True)
    model.run(2)
    assert model.hosts() == ["host-2"]


def test_one_failing_volume_takes_the_others_along_and_the_old_data_stay_for_30_days():
    model = Model(data=COPIED, wal=COPIED)
    model.broken.add(("wal.1", "node-host-1"))
    model.run(20)
    assert model.hosts() == ["host-2"]
    model.apply(
        transaction_of(plan_remove_app, Draft(model.store, 0, str), control.RemoveAppRequest(app="shop", volumes=True))
    )

    def pass_days(count):
        model.now_unix_ms += count * DAY_MS
        draft = Draft(model.store, model.now_unix_ms, str)
        if len(changes := transaction_of(plan_trash, draft, lambda expiry: expiry[1] <= model.now_unix_ms)):
            model.apply(changes)
        model.run(12)

    pass_days(29)
    assert len(model.lost()) == len(model.store.table(objects.Volume)) == 2
    pass_days(1)
    assert not model.lost()


def test_volumes_of_a_removed_host_go_on_from_copies_or_start_empty():
    model = Model(data=COPIED, plain=None, sized=Storage(driver="image", size_bytes=GIB))
    model.change_node("host-1", state=DOWN)
    model.run(15)
    assert model.hosts() == []
    model.remove_node("host-1")
    model.run(3)
    assert model.hosts() == ["host-2"]
    assert model.volume().failover.to_node == "host-2"


def test_a_drain_moves_copied_volumes_and_starts_memory_anew():
    model = Model(data=COPIED, cache=Storage(driver="memory", size_bytes=GIB))
    model.change_node("host-1", availability=objects.AVAILABILITY_DRAINING)
    model.run(12)
    assert (model.hosts(), model.lost()) == (["host-2"], [])
    assert [copy.node_id for copy in model.volume().copies] == ["node-host-3"]


@pytest.mark.parametrize("seconds", range(4))
def test_a_move_whose_target_fails_leaves_the_volume_where_it_was(seconds):
    model = Model(data=None)
    model.change(move="host-2")
    model.run(seconds)
    model.plan()
    model.change_node("host-2", state=DOWN)
    model.run(6)
    assert model.hosts() == ["host-1"]
    assert model.volume().failure.message == "it was not moved: the target is down"


def test_a_deploy_changes_the_volumes_of_all_slots():
    model = Model(2, data=Storage(driver="image", size_bytes=GIB, file_system="btrfs"))
    model.app.volumes["data"].storage.MergeFrom(Storage(size_bytes=2 * GIB, copies=1))
    assert sorted(model.deploy(model.app).volumes_changed) == ["data", "data.1", "data.2"]
    model.run(3)
    assert (len(model.volume("data.2").copies), model.volume("data.2").claim.lease_ms) == (1, 10_000)
    assert not model.deploy(model.app).volumes_changed


def test_only_the_volume_of_a_slot_that_is_gone_can_be_removed():
    model = Model(2, data=COPIED)
    model.app.services["db"].replicas = 1
    model.deploy(model.app)
    model.run(3)
    for name in ("data", "data.1"):
        with pytest.raises(Refused, match="is used by shop/db"):
            model.change(name, remove=True)
    model.change("data.2", remove=True)
    model.run(4)
    assert sorted(each.meta.name for each in model.store.table(objects.Volume)) == ["data", "data.1"]
