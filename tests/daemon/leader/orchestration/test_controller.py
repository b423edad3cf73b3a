"""The loop around the planner: passes follow changes and wake-up times, and survive what goes wrong."""

from __future__ import annotations

from collections.abc import Callable
from copy import deepcopy

import pytest
import trio
import trio.testing

from daemon.leader.loops import Loop, Loops
from daemon.leader.orchestration.controller import SHARE_MAX, Orchestrator, relevant
from daemon.leader.orchestration.plan import PassResult
from daemon.leader.orchestration.sweep import Sweep
from daemon.node.errors import Kind, Refused
from daemon.state.draft import Draft, Plan
from daemon.workloads.commands.quotas import plan_set_quota
from daemon.workloads.commands.services import plan_remove_service
from proto import control_pb2 as control
from proto import objects_pb2 as objects
from raft.store import Store
from raft.transaction import TransactionBuilder
from tests.daemon.cluster_model import ClusterModel, app_spec, service_spec
from tests.daemon.plans import run_plan, transaction_of


class ModelWriter:
    """Commits into the model's store; refuses as often as it is told."""

    def __init__(self, model: ClusterModel) -> None:
        self.model = model
        self.refusals = 0
        self.crashes = 0
        self.passes = 0
        self.meanwhile: list[Callable[[], object]] = []  # what happens between a plan and its commit

    @property
    def store(self) -> Store:
        return self.model.store

    async def commit(self, plan: Plan[PassResult], actor: str = "leader") -> PassResult:
        await trio.lowlevel.checkpoint()
        self.passes += 1
        if self.refusals:
            self.refusals -= 1
            raise Refused("no majority", Kind.UNAVAILABLE)
        if self.crashes:
            self.crashes -= 1
            raise RuntimeError("a planner is broken")
        value, builder = run_plan(plan, Draft(self.store, self.model.now_unix_ms, self.model.new_id))
        while self.meanwhile:
            self.meanwhile.pop()()
        if len(builder):
            self.model.apply(builder)
        return value


def run(body: Callable[[ClusterModel, ModelWriter], object], scenario: Callable[..., object]) -> None:
    async def main() -> None:
        model = ClusterModel(2)
        writer = ModelWriter(model)
        body(model, writer)
        async with trio.open_nursery() as nursery:
            orchestrator = Orchestrator(writer, lambda: model.now_unix_ms)
            loop = Loop("orchestrator", 30, orchestrator.work, wakes=relevant, share_max=SHARE_MAX)
            nursery.start_soon(Loops(model.store, lambda: model.now_unix_ms).run, loop)
            await scenario(model, writer)  # type: ignore[misc]
            nursery.cancel_scope.cancel()

    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0.01))


def test_it_starts_with_a_full_pass_and_follows_a_deploy_at_once() -> None:
    async def scenario(model: ClusterModel, writer: ModelWriter) -> None:
        with trio.fail_after(60):
            while len(model.alive("early")) != 1:
                await trio.sleep(0.005)
            model.deploy(app_spec("late", late=service_spec(3)))
            started = trio.current_time()
            while len(model.alive("late")) != 3:
                await trio.sleep(0.001)
        assert trio.current_time() - started < 0.1

    run(lambda model, writer: model.deploy(app_spec(early=service_spec(1))), scenario)


def test_a_pass_is_made_when_a_delay_is_over() -> None:
    async def scenario(model: ClusterModel, writer: ModelWriter) -> None:
        with trio.fail_after(20):
            while not model.alive("web"):
                await trio.sleep(0.01)
            model.fails = lambda task: True
            model.host_step()
            model.fails = lambda task: False
            while not any(task.not_before_unix_ms for task in model.alive("web")):
                await trio.sleep(0.01)
            model.now_unix_ms += 500
            while not any(task.attempt == 1 and task.node_id for task in model.alive("web")):
                await trio.sleep(0.01)

    run(lambda model, writer: model.deploy(app_spec(web=service_spec(1))), scenario)


def test_it_survives_refusals_and_broken_passes() -> None:
    def body(model: ClusterModel, writer: ModelWriter) -> None:
        model.deploy(app_spec(web=service_spec(1)))
        writer.refusals, writer.crashes = 3, 3

    async def scenario(model: ClusterModel, writer: ModelWriter) -> None:
        with trio.fail_after(60):
            while not model.alive("web"):
                await trio.sleep(0.05)
        assert 7 <= writer.passes <= 9

    run(body, scenario)


def test_it_does_nothing_while_nothing_changes() -> None:
    async def scenario(model: ClusterModel, writer: ModelWriter) -> None:
        model.settle()
        await trio.sleep(1)
        before = writer.passes
        await trio.sleep(25)
        assert writer.passes - before <= 1

    run(lambda model, writer: None, scenario)


async def runs_within_a_second(model: ClusterModel, service: str, count: int) -> None:
    """Long before the pass that is made in any case."""
    with trio.fail_after(1):
        while len(model.serving(service)) != count:
            model.host_step()
            await trio.sleep(0.1)


@pytest.mark.parametrize("kind", [objects.SERVICE_KIND_REPLICATED, objects.SERVICE_KIND_GLOBAL])
def test_a_pending_task_gets_the_room_of_a_removed_service_at_once(kind: objects.ServiceKind.ValueType) -> None:
    resources = objects.Resources(cpu_reserved_millis=3000)

    async def scenario(model: ClusterModel, writer: ModelWriter) -> None:
        roomy = control.SetQuotaRequest(tenant="default", quota=objects.Quota(tasks=100))
        model.apply(transaction_of(plan_set_quota, Draft(model.store, 0, model.new_id), roomy))
        await runs_within_a_second(model, "big", 2)
        replicas = 0 if kind == objects.SERVICE_KIND_GLOBAL else 2
        model.deploy(app_spec("other", late=service_spec(replicas, kind=kind, resources=resources)))
        await trio.sleep(1)
        assert len(model.alive("late")) == 2
        assert not model.hosts("late")
        model.apply(transaction_of(plan_remove_service, Draft(model.store, 0, str), model.service("big")))
        await runs_within_a_second(model, "late", 2)

    run(lambda model, writer: model.deploy(app_spec(big=service_spec(2, resources=resources))), scenario)


def test_a_timer_that_runs_out_during_a_sweep_is_not_lost(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(model: ClusterModel, writer: ModelWriter) -> None:
        await runs_within_a_second(model, "web", 1)
        model.fails = lambda task: not task.attempt
        model.host_step()
        step, swept = Sweep.step, trio.Event()

        def late_step(sweep: Sweep, now_unix_ms: int) -> list[str]:
            model.now_unix_ms += 500
            swept.set()
            return step(sweep, model.now_unix_ms)

        monkeypatch.setattr(Sweep, "step", late_step)
        await swept.wait()
        await trio.sleep(0.1)
        assert len(model.hosts("web")) == 1

    run(lambda model, writer: model.deploy(app_spec(web=service_spec())), scenario)


def test_a_host_that_joins_during_a_commit_is_not_missed() -> None:
    def body(model: ClusterModel, writer: ModelWriter) -> None:
        model.deploy(app_spec(web=service_spec(3, placement=objects.Placement(per_node_max=1))))
        writer.meanwhile.append(lambda: model.add_node("host-3"))

    run(body, lambda model, writer: runs_within_a_second(model, "web", 3))


def test_a_placement_that_was_not_committed_takes_no_room() -> None:
    def refuse() -> None:
        raise Refused("no majority", Kind.UNAVAILABLE)

    def body(model: ClusterModel, writer: ModelWriter) -> None:
        model.deploy(app_spec(web=service_spec(2, resources=objects.Resources(cpu_reserved_millis=4000))))
        writer.meanwhile += [refuse, refuse]

    run(body, lambda model, writer: runs_within_a_second(model, "web", 2))


def test_a_pending_task_is_placed_as_soon_as_it_is_allowed() -> None:
    def allow(model: ClusterModel, *permissions: objects.Permission) -> None:
        (cluster,) = map(deepcopy, model.store.table(objects.Cluster))
        cluster.ClearField("permissions")
        cluster.permissions.extend(permissions)
        model.apply(TransactionBuilder().update(cluster))

    privileged = objects.Permission(kind=objects.Permission.KIND_PRIVILEGED)

    def body(model: ClusterModel, writer: ModelWriter) -> None:
        for name in ("host-1", "host-2"):
            model.change_node(name, description=objects.NodeDescription(permissions={}))
        allow(model, privileged)
        model.deploy(app_spec(web=service_spec(container={"privileged": True})))
        allow(model)

    async def scenario(model: ClusterModel, writer: ModelWriter) -> None:
        await trio.sleep(1)
        assert not model.hosts("web")
        allow(model, privileged)
        await runs_within_a_second(model, "web", 1)

    run(body, scenario)
