"""What a restore changes for a rehearsal: histories, the feature level, and CSI volumes."""

from __future__ import annotations

import pytest

from daemon.leader.feature_level.plan import why_too_old
from daemon.leader.orchestration.plan import plan
from daemon.node.errors import Refused
from daemon.node.identity.authority import cluster_of
from daemon.operations.backup.cluster.rehearsal import HISTORIES_MAX, begin_history, plan_end
from daemon.state.claims import grant
from daemon.state.draft import Draft
from daemon.workloads.commands.volumes import plan_change
from proto import objects_pb2 as objects
from proto.rules.levels import SITES_LEVEL
from proto.storage_pb2 import ChangeVolumeRequest
from raft.transaction import TransactionBuilder
from tests.daemon.cluster_model import ClusterModel
from tests.daemon.plans import run_pass, run_plan, transaction_of


def restore(model: ClusterModel, rehearsal: bool) -> None:
    begin_history(draft := Draft(model.store, 0, model.new_id), rehearsal)
    model.apply(draft.builder())


def test_only_the_last_histories_are_kept() -> None:
    model, begun = ClusterModel(0), []
    for _ in range(HISTORIES_MAX + 2):
        restore(model, rehearsal=False)
        begun.append(cluster_of(model.store).histories[-1])
    assert cluster_of(model.store).histories == begun[2:] and len({*begun}) == len(begun)


@pytest.mark.parametrize("rehearsal", [False, True])
def test_hosts_of_an_older_release_may_join_only_a_real_cluster(rehearsal: bool) -> None:
    model = ClusterModel(0)
    draft = Draft(model.store, 0, model.new_id)
    draft.edit(cluster_of(model.store)).feature_level = SITES_LEVEL
    model.apply(draft.builder())
    restore(model, rehearsal)
    assert bool(why_too_old(model.store, "old", SITES_LEVEL, "0.7.0")) == rehearsal


@pytest.mark.parametrize("removing", [False, True])
def test_no_host_gets_a_csi_volume_until_the_rehearsal_ends(removing: bool) -> None:
    model = ClusterModel(0)
    model.add_node("a", description={"storage": {"plugins": [{"name": "san", "node_id": "a"}]}})
    (node,) = model.store.table(objects.Node)
    meta = {"id": model.new_id(), "name": "data", "tenant": "default"}
    volume = objects.Volume(meta=meta, storage={"driver": "csi", "plugin": "san"}, created=True, removing=removing)
    grant(volume, node, "")
    model.apply(TransactionBuilder().create(volume))
    restore(model, rehearsal=True)

    def host() -> str:
        model.apply(run_pass(plan, Draft(model.store, 0, model.new_id)).builder)
        return model.store.get(objects.Volume, volume.meta.id).node_id

    assert host() != node.meta.id
    move = ChangeVolumeRequest(volume="data", move="a", force=True)
    if not removing:
        with pytest.raises(Refused, match="rehearsal"):
            run_plan(plan_change, Draft(model.store, 0, model.new_id), move)
    plan_end(draft := Draft(model.store, 0, model.new_id))
    model.apply(draft.builder())
    if not removing:
        model.apply(transaction_of(plan_change, Draft(model.store, 0, model.new_id), move))
    assert host() == node.meta.id
