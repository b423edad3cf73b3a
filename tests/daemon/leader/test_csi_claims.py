"""From which hosts a CSI volume counts as detached, although its driver no longer knows them."""

from __future__ import annotations

from daemon.leader.reports.volumes import merge_report
from daemon.state.claims import grant
from daemon.state.draft import Draft
from daemon.workloads.commands.volumes import plan_change
from proto import objects_pb2 as objects
from proto.storage_pb2 import ChangeVolumeRequest, VolumeReport
from raft.transaction import TransactionBuilder
from tests.daemon.cluster_model import ClusterModel
from tests.daemon.plans import transaction_of


def test_hosts_count_as_detached_once_a_later_one_is_active_or_an_operator_says_so() -> None:
    model = ClusterModel(0)
    for name in "ab":
        model.add_node(name, description={"storage": {"plugins": [{"name": "san", "node_id": name}]}})
    a, b = sorted(model.store.table(objects.Node), key=lambda node: node.meta.name)
    meta = {"id": model.new_id(), "name": "data", "tenant": "default"}
    volume = objects.Volume(meta=meta, storage={"driver": "csi", "plugin": "san"}, created=True)
    grant(volume, a, "")
    grant(volume, b, "")
    assert not volume.claim.csi_detached_ids
    merge_report(volume, b.meta.id, VolumeReport(claim=volume.claim.number, active=True), 0)
    assert volume.claim.csi_detached_ids == ["a"]
    grant(volume, a, "")
    assert not volume.claim.csi_detached_ids

    volume.problem = "it may still be attached to b"
    model.apply(TransactionBuilder().create(volume))
    for force, detached in ((False, []), (True, ["b"])):
        request = ChangeVolumeRequest(volume="data", move="a", force=force)
        model.apply(transaction_of(plan_change, Draft(model.store, 0, model.new_id), request))
        assert model.store.get(objects.Volume, volume.meta.id).claim.csi_detached_ids == detached
    after = model.store.get(objects.Volume, volume.meta.id)
    assert (after.problem, after.claim.number) == ("", volume.claim.number + 1)
