"""The work of a plan grows no faster than the change. It is counted in lines of Python."""

from __future__ import annotations

import pytest

from daemon.leader.orchestration.plan import plan
from daemon.leader.orchestration.work_queue import WorkQueue
from daemon.state.draft import Draft
from proto import objects_pb2 as objects
from tests.daemon.cluster_model import ClusterModel, app_spec, service_spec
from tests.work import counted


def lines_after_a_loss(replicas: int, hosts: int) -> int:
    model = ClusterModel(hosts)
    model.deploy(app_spec(web=service_spec(replicas)))
    model.settle()
    model.change_node("host-1", state=objects.NODE_STATE_DOWN, description=objects.NodeDescription(feature_level=7))
    model.plan()
    assert sum(task.HasField("absence") for task in model.tasks()) == replicas // hosts
    with counted() as work:
        plan(Draft(model.store, model.now_unix_ms, model.new_id))
    return work.lines


@pytest.mark.parametrize("hosts", [1, 2])
def test_a_pass_over_lost_tasks_grows_with_their_number(hosts: int) -> None:
    assert lines_after_a_loss(100, hosts) < 11 * lines_after_a_loss(10, hosts)


def test_a_lost_task_is_not_planned_again_for_a_change_to_another_host() -> None:
    model = ClusterModel(1)
    model.deploy(app_spec(web=service_spec(1)))
    model.settle()
    model.change_node(
        model.hosts()[0], state=objects.NODE_STATE_DOWN, description=objects.NodeDescription(feature_level=7)
    )
    model.add_node("spare", availability=objects.AVAILABILITY_CORDONED)
    for _ in range(3):
        model.plan()
    assert any(task.HasField("absence") for task in model.tasks())
    queue = WorkQueue(model.store)
    queue.committed(queue.plan(Draft(model.store, model.now_unix_ms, model.new_id)))
    model.change_node("spare", state=objects.NODE_STATE_DOWN)
    assert not queue.due(model.now_unix_ms).services
