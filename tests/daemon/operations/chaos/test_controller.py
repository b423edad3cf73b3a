"""What an experiment may do and when it ends, with hosts played by a model."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest
import trio
import trio.testing

from daemon.node.errors import Refused
from daemon.operations.chaos.controller import ControlChaos
from daemon.operations.chaos.plan import fill_bytes
from proto import objects_pb2 as objects
from proto.chaos_pb2 import ChaosReport, RunChaosRequest, TaskFault
from tests.daemon.cluster_model import ClusterModel, app_spec, service_spec


class World:
    """Three tasks of web, of which one may be missing; db has a sidecar."""

    def __init__(self) -> None:
        self.model = ClusterModel()
        web, sidecar = service_spec(3, disruption_budget=objects.DisruptionBudget(unavailable_max=1)), service_spec(1)
        sidecar.container.sharing.processes = "db"
        self.model.deploy(app_spec(web=web, db=service_spec(1), sidecar=sidecar))
        self.model.settle()
        self.hit: list[str] = []
        self.meanwhile: Callable[[], object] = lambda: None
        self.context = Mock(store=self.model.store, under_experiment=set(), forward_to=self._pass_on, node_name=str)
        self.context.audit = AsyncMock()
        self.context.current_store = AsyncMock(return_value=self.model.store)

    async def _pass_on(self, _node: str, _method: str, asked: Any, send: Any = None, **_: Any) -> None:
        self.hit.append(asked.task_id)
        self.meanwhile()
        if send:
            await send(None)
            await trio.sleep(asked.fault.duration_ms / 1000)

    def run(self, service: str = "web", tasks: int = 1, **fault: Any) -> ChaosReport:
        asked, send = TaskFault(**{"kind": TaskFault.KIND_PARTITION, "duration_ms": 5_000} | fault), AsyncMock()
        request = RunChaosRequest(service=service, fault=asked, task_count=tasks, recovery_ms_max=2_000)
        clock = trio.testing.MockClock(autojump_threshold=0)
        trio.run(ControlChaos().run_chaos, request, self.context, send, clock=clock)
        assert not self.context.under_experiment
        return send.call_args.args[0]

    def lose_the_others(self) -> None:
        self.model.unready = lambda task: task.meta.id not in self.hit
        self.model.host_step()

    def lose_the_lead(self) -> None:
        self.context.leadership.current = None

    def remove_the_service(self) -> None:
        self.model.deploy(app_spec(db=service_spec(1)))


def test_a_task_that_is_cut_off_counts_as_missing() -> None:
    report = World().run()
    assert (report.outcome, report.ready_min, report.ready) == (ChaosReport.OUTCOME_PASSED, 2, 3)
    assert 5_000 <= report.degraded_ms <= 5_250


def test_a_killed_task_must_be_replaced() -> None:
    assert World().run(kind=TaskFault.KIND_KILL).outcome == ChaosReport.OUTCOME_NOT_RECOVERED


@pytest.mark.parametrize("event", ["lose_the_others", "lose_the_lead", "remove_the_service"])
def test_it_is_aborted_at_once(event: str) -> None:
    world = World()
    world.meanwhile = getattr(world, event)
    report = world.run()
    assert (report.outcome, report.elapsed_ms) == (ChaosReport.OUTCOME_ABORTED, 250)


@pytest.mark.parametrize(
    ("asked", "words"),
    [
        ({"tasks": 2}, "disruption budget"),
        ({"tasks": 4}, "too few"),
        ({"tasks": 0}, "1 to 100"),
        ({"service": "db"}, "shares namespaces"),
        ({"service": "sidecar"}, "shares namespaces"),
        ({"duration_ms": 0}, "lasts from"),
        ({"kind": 99}, "must be kill"),
        ({"kind": TaskFault.KIND_CPU, "workers": 65}, "workers"),
        ({"kind": TaskFault.KIND_DISK, "path": "data"}, "absolute"),
    ],
)
def test_what_is_refused_hits_nothing(asked: dict[str, Any], words: str) -> None:
    world = World()
    with pytest.raises(Refused, match=words):
        world.run(**asked)
    assert not world.hit


def test_only_a_file_system_of_the_tasks_own_gets_full() -> None:
    assert [fill_bytes(TaskFault(size_bytes=size), 40, 100, None) for size in (0, 10, 99)] == [60, 10, 60]
    assert fill_bytes(TaskFault(size_bytes=35), 40, 100, 75) == 35
    for size in (0, 36):
        with pytest.raises(Refused, match="others use too"):
            fill_bytes(TaskFault(size_bytes=size), 40, 100, 75)
