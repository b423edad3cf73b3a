"""A volume on a lost host binds its tasks to it, unless it still is what it began with."""

from __future__ import annotations

import pytest

from daemon.leader.reports.plan import plan_reports
from daemon.state.draft import Draft
from proto import objects_pb2 as objects
from proto.host_pb2 import HostReport
from tests.daemon.cluster_model import ClusterModel, app_spec, service_spec, with_volume
from tests.daemon.plans import transaction_of


@pytest.mark.parametrize(
    ("unchanged", "moves"), [((), False), (("html",), False), (("data",), False), (("html", "data"), True)]
)
def test_tasks_leave_a_lost_host_with_volumes_that_can_be_made_again(unchanged: tuple[str, ...], moves: bool) -> None:
    model = ClusterModel(3)
    spec = with_volume(with_volume(service_spec(1), "html"), "data")
    spec.container.mounts[1].target = "/other"
    model.deploy(app_spec(volumes=["html", "data"], web=spec))
    model.settle()
    (lost,) = model.hosts("web")
    volumes = {volume.meta.name: volume for volume in model.store.table(objects.Volume)}
    node_id = volumes["html"].node_id
    report = HostReport(volumes_unchanged=[volumes[name].meta.id for name in unchanged], volumes_unchanged_known=True)
    model.apply(transaction_of(plan_reports, Draft(model.store, model.now_unix_ms, str), [(node_id, report)]))
    assert not len(transaction_of(plan_reports, Draft(model.store, model.now_unix_ms, str), [(node_id, report)])), (
        "it has been noted"
    )
    model.change_node(lost, state=objects.NODE_STATE_DOWN)
    model.settle()
    assert bool(model.serving("web")) is moves
    after = list(model.store.table(objects.Volume))
    assert all((volume.node_id != node_id) is moves for volume in after)
    assert not moves or not any(volume.unchanged for volume in after), "its new host has not looked yet"
