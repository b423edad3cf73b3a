"""Pools, moves, leases and failover, with the real planners and hosts that do what they are told."""

from __future__ import annotations

import pytest
import trio

from daemon.commands.nodes import plan_remove_node
from daemon.commands.services import plan_remove_app
from daemon.commands.volumes import explain, plan_change
from daemon.errors import Refused
from daemon.leader.report_plan import plan_reports
from daemon.leader.volume_leases import VolumeLeases
from daemon.lookup import find_volume
from daemon.state.claims import is_lost
from daemon.state.tasks import gone
from daemon.state.volumes import uses
from proto import control_pb2 as control
from proto import objects_pb2 as objects
from proto.host_pb2 import HostReport
from proto.storage_pb2 import ChangeVolumeRequest, Claim, RenewClaimsRequest, Storage, VolumeReport
from tests.daemon.cluster_model import GIB, ClusterModel, app_spec, service_spec

DOWN, READY = objects.NODE_STATE_DOWN, objects.NODE_STATE_READY
COPIED = Storage(driver="image", size_bytes=GIB, copies=1)
DAY_MS = 86_400_000


class Model(ClusterModel):
    """Also the writer of its leases."""

    def __init__(self, replicas=1, **volumes):
        super().__init__(0)
        pools = [{"name": "default", "size_bytes": 5 * GIB, "free_bytes": 5 * GIB}]
        for number in (1, 2, 3):
            self.add_node(f"host-{number}", description={"storage": {"pools": pools, "file_systems": ["xfs", "btrfs"]}})
        self.heard_s, self.broken = {}, set()
        self.elect()
        self.app = app_spec(volumes=volumes, db=service_spec(replicas, stateful={"unordered": True}))
        for name, storage in volumes.items():
            self.app.services["db"].container.mounts.add(kind="KIND_VOLUME", source=name, target=f"/{name}")
            if storage is not None:
                self.app.volumes[name].storage.CopyFrom(storage)
        self.deploy(self.app)
        self.run(6)

    def elect(self):
        self.leases = VolumeLeases(self, lambda: self.now_unix_ms / 1000, self.heard_s)

    def renew(self, node_id, claims):
        return self.leases.renew(node_id, RenewClaimsRequest(claims=claims)).lease_ms

    async def carry_out(self, plan):
        self.apply(plan(self.store, self.now_unix_ms))

    def run(self, seconds):
        for _ in range(seconds):
            self.now_unix_ms += 1000
            trio.run(self.leases.work)
            self.plan()
            self.host_step()
            self.report(*self._reports())

    def report(self, *reports):
        told = [(node_id, HostReport(volumes=[each])) for node_id, each in reports]
        if len(builder := plan_reports(self.store, told, self.now_unix_ms)):
            self.apply(builder)

    def _discard_volumes(self, only):
        return 0

    def _reports(self):
        up = {node.meta.id for node in self.store.table(objects.Node) if node.state == READY}
        self.heard_s.update(dict.fromkeys(up, self.now_unix_ms / 1000))
        for volume in self.store.table(objects.Volume):
            report = VolumeReport(volume_id=volume.meta.id, claim=volume.claim.number)
            idle = not any(uses(task, volume) and not gone(task) for task in self.tasks())
            report.released = idle and volume.claim.state == Claim.STATE_RELEASING
            report.problem = "I/O error" * ((volume.meta.name, volume.node_id) in self.broken)
            report.active, report.discarded = not report.problem, volume.meta.id * volume.discard
            for copy in (each for each in volume.copies if each.node_id in up):
                if copy.discard:
                    yield copy.node_id, VolumeReport(volume_id=volume.meta.id, discarded=copy.id)
                elif report.active and (volume.storage.copies or report.released):
                    report.copies.add(id=copy.id, taken_unix_ms=self.now_unix_ms - 500, current=idle)
            if volume.node_id in up:
                self.renew(volume.node_id, {volume.meta.id: volume.claim.number})
                yield volume.node_id, report

    def volume(self, name="data.1"):
        return find_volume(self.store, name)

    def change(self, name="data.1", **change):
        request = ChangeVolumeRequest(volume=f"shop/{name}", **change)
        self.apply(plan_change(self.store, request, self.now_unix_ms, self.new_id)[0])

    def remove_node(self, name):
        self.apply(plan_remove_node(self.store, control.RemoveNodeRequest(node=name, force=True))[1])

    def lost(self):
        return [*filter(is_lost, self.store.table(objects.Volume))]


def test_pools_are_not_overcommitted():
    model = Model(4, data=Storage(driver="image", size_bytes=3 * GIB))
    assert model.hosts() == ["host-1", "host-2", "host-3"]
    assert "have no pool default with 3 GiB left" in model.alive()[3].status.message
    with pytest.raises(Refused, match="has 2 GiB left"):
        model.change(grow_bytes=6 * GIB)


def test_copies_of_xfs_need_reflinks():
    model = Model(data=Storage(driver="image", size_bytes=GIB, copies=1, file_system="xfs"))
    assert "on xfs or btrfs" in model.alive()[0].status.message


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
    model.apply(plan_remove_app(model.store, control.RemoveAppRequest(app="shop", volumes=True), 0)[1])
    model.now_unix_ms += 29 * DAY_MS
    model.run(12)
    assert len(model.lost()) == len(model.store.table(objects.Volume)) == 2
    model.now_unix_ms += DAY_MS
    model.run(4)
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
