"""A change whose answer was lost is asked for again: it is made once, and both answers are the same."""

from __future__ import annotations

from daemon.state.draft import Draft
from daemon.workloads.commands.jobs import plan_run_once
from daemon.workloads.deploy.plan import plan_deploy
from daemon.workloads.deploy.repeated import original_reply
from proto import control_pb2 as control
from proto import objects_pb2 as objects
from raft.transaction import TransactionBuilder
from tests.daemon.cluster_model import ClusterModel, app_spec, service_spec
from tests.daemon.plans import run_plan

Change = control.ServiceChange
REQUEST_ID = "r" * 26


def commit(model: ClusterModel, builder: TransactionBuilder) -> int:
    """As the leader does it for the same request; the revision in the answer."""
    transaction = builder.build(REQUEST_ID, "test", model.now_unix_ms)
    return model.store.apply(transaction, model.store.revision + 1)[0].revision


def test_a_deploy_that_is_repeated_is_followed_like_the_first() -> None:
    model = ClusterModel()
    model.deploy(app_spec(web=service_spec(1), db=service_spec(1)))
    app = app_spec(web=service_spec(2, image="web:2"), db=service_spec(1), new=service_spec(1))
    model.load_image("docker.io/library/web:2", "b")

    def ask() -> tuple[control.PlanAppReply, objects.App, int]:
        (reply, stored), builder = run_plan(plan_deploy, Draft(model.store, model.now_unix_ms, model.new_id), app)
        return reply, stored, commit(model, builder)

    first, stored, revision = ask()
    second, again, same_revision = ask()
    assert revision == same_revision and again.generation == stored.generation + 1
    assert {change.action for change in second.changes} == {Change.UNCHANGED}
    told, generation = original_reply(model.store, second, again, revision)
    assert generation == stored.generation == 2
    assert [(each.service, each.action) for each in told.changes] == [
        (each.service, each.action) for each in first.changes
    ]
    model.deploy(app_spec(web=service_spec(3)))
    assert original_reply(model.store, second, again, revision)[1] < model.service("web").deployed


def test_a_task_that_runs_once_is_made_once() -> None:
    model = ClusterModel()
    model.deploy(app_spec(web=service_spec(1)))
    request = control.RunOnceRequest(request_id=REQUEST_ID)
    first, builder = run_plan(plan_run_once, Draft(model.store, 0, model.new_id), model.service("web"), request)
    commit(model, builder)
    second, builder = run_plan(plan_run_once, Draft(model.store, 0, model.new_id), model.service("web"), request)
    assert second.meta.name == first.meta.name and not len(builder)
    assert len(model.store.table(objects.Service)) == 2
