"""Which volume an archive fills, and on which host."""

from __future__ import annotations

import pytest

from daemon.node.errors import Refused
from daemon.state.draft import Draft
from daemon.workloads.commands.volume_import import plan_import
from proto import objects_pb2 as objects
from proto.volume_data_pb2 import VolumeTarget
from tests.daemon.cluster_model import ClusterModel, app_spec, service_spec, with_volume
from tests.daemon.plans import run_plan


def bring(model: ClusterModel, volume: str, node: str = "") -> objects.Volume:
    target = VolumeTarget(app="shop", volume=volume, node=node)
    found, builder = run_plan(plan_import, Draft(model.store, model.now_unix_ms, lambda: f"volume-{volume}"), target)
    model.apply(builder)
    return found


def test_volumes_of_an_app_that_is_not_there_yet_are_together_and_its_task_goes_there() -> None:
    model = ClusterModel(3)
    names = {node.meta.name: node.meta.id for node in model.store.table(objects.Node)}
    last = sorted(names)[-1]
    assert bring(model, "data", last).node_id == names[last]
    assert bring(model, "more").node_id == names[last]
    db = with_volume(service_spec(1), "data")
    db.container.mounts.add(kind=objects.Mount.KIND_VOLUME, source="more", target="/more")
    model.deploy(app_spec(volumes=["data", "more"], db=db))
    model.settle()
    (task,) = model.store.table(objects.Task)
    assert task.node_id == names[last] and task.status.state == objects.TASK_STATE_RUNNING


def test_a_volume_in_use_is_refused_and_says_what_stops_it() -> None:
    model = ClusterModel(2)
    model.deploy(app_spec(volumes=["data"], db=with_volume(service_spec(1), "data")))
    model.settle()
    with pytest.raises(Refused, match=r"in use by shop/db.*fairway scale shop/db=0"):
        bring(model, "data")


def test_a_volume_stays_on_its_host() -> None:
    model = ClusterModel(2)
    first, second = sorted(node.meta.name for node in model.store.table(objects.Node))
    bring(model, "data", first)
    with pytest.raises(Refused, match=f"is on {first} already"):
        bring(model, "data", second)
