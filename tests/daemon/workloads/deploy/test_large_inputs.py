"""What people can make large: ten times the usual is taken and costs about ten times as much, and nothing that the
leader writes about it outgrows a transaction."""

from __future__ import annotations

import sys
from collections.abc import Callable
from pathlib import Path
from types import FrameType
from typing import Any

import pytest

from cli.compose.project import load
from daemon.leader.liveness.plan import Limits, plan_liveness
from daemon.leader.reports.plan import plan_reports
from daemon.state.draft import Draft
from proto import control_pb2 as control
from proto import objects_pb2 as objects
from proto.host_pb2 import HostReport, TaskReport
from spec.app import APP_BYTES_MAX, SERVICE_BYTES_MAX, check_app
from tests.daemon.cluster_model import ClusterModel, app_spec, service_spec
from tests.daemon.plans import run_plan, transaction_of

GROWTH_MAX = 13.0  # of the work, for ten times the input
HEAD = "name: shop\nservices:\n  web:\n    image: web:1\n"


def of_service(key: str, entry: str, defined: str = "") -> Callable[[int], str]:
    """A file whose one service has so many entries below a key, which may be defined at the top."""

    def text(count: int) -> str:
        below = "".join(f"      {entry.format(number)}\n" for number in range(1, count + 1))
        parts = "".join(f"  {defined.format(number)}:\n" for number in range(1, count + 1)) if defined else ""
        return f"{HEAD}    {key}:\n{below}" + (f"{key}:\n{parts}" if parts else "")

    return text


def services(count: int) -> str:
    each = "  s{0}:\n    image: web:1\n    networks: [n{0}]\n"
    networks = "".join(f"  n{number}:\n" for number in range(count))
    return "name: shop\nservices:\n" + "".join(map(each.format, range(count))) + f"networks:\n{networks}"


INPUTS = {
    "environment": of_service("environment", "V{0}: value"),
    "labels": of_service("labels", "l{0}: value"),
    "ports": of_service("ports", "- {0}:{0}"),
    "networks": of_service("networks", "n{0}:", "n{0}"),
    "volumes": of_service("volumes", "- v{0}:/data/{0}", "v{0}"),
    "services": services,
}


def work(text: str, folder: Path) -> int:
    """Calls of functions from the file to running tasks."""
    file = folder / "compose.yaml"
    file.write_text(text)
    model, calls = ClusterModel(3), 0

    def count(_frame: FrameType, event: str, _of: Any) -> None:
        nonlocal calls
        calls += event in ("call", "c_call")

    sys.setprofile(count)
    try:
        model.deploy(load([file], {}).spec)
        for _ in range(3):
            model.plan()
            model.host_step()
    finally:
        sys.setprofile(None)
    assert model.alive()
    return calls


@pytest.mark.parametrize("name", INPUTS)
def test_ten_times_as_much_is_ten_times_the_work(name: str, tmp_path: Path) -> None:
    work(INPUTS[name](1), tmp_path)  # what is made once in a process
    usual, large = (work(INPUTS[name](count), tmp_path) for count in (20, 200))
    assert large < GROWTH_MAX * usual


def large_service(replicas: int, kib: int = 10) -> objects.ServiceSpec:
    spec = service_spec(replicas)
    for number in range(kib):
        spec.container.environment[f"V{number}"] = "x" * 1000
    return spec


def test_many_tasks_with_much_environment_come_and_go_in_several_transactions() -> None:
    model = ClusterModel(3)  # which refuses what no leader could commit
    model.deploy(app_spec(web=large_service(400)))
    model.settle()
    tasks = model.serving()
    assert len(tasks) == 400

    status = objects.TaskStatus(state=objects.TASK_STATE_RUNNING, ready=True, message="all hosts say so at once")
    reports = [(task.node_id, HostReport(tasks=[TaskReport(task_id=task.meta.id, status=status)])) for task in tasks]
    complete, transactions = False, 0
    while not complete:
        complete, builder = run_plan(plan_reports, Draft(model.store, model.now_unix_ms, str), reports)
        model.apply(builder)
        transactions += 1
    assert transactions > 3 and all(task.status.message for task in model.serving())

    heard = {"node-host-1": 10.0, "node-host-2": 10.0}
    model.apply(
        transaction_of(
            plan_liveness, Draft(model.store, model.now_unix_ms, str), model.heard(heard, 10.0), Limits(3.0, 10.0), 10.0
        )
    )
    model.settle()
    assert set(model.hosts()) == {"host-1", "host-2"} and len(model.alive()) == 400
    model.deploy(app_spec(web=large_service(1)))
    model.settle()
    assert len(model.alive()) == 1


def test_a_large_app_can_be_changed_again_and_again() -> None:
    model = ClusterModel(3)
    for version in range(1, 15):
        specs = {f"s{number}": large_service(0, 9) for number in range(100)}
        for spec in specs.values():
            spec.container.environment["VERSION"] = f"{version}"
        model.deploy(app_spec(**specs))
    assert all(service.revisions for service in model.store.table(objects.Service))


@pytest.mark.parametrize(
    ("services_count", "kib", "words"),
    [(1, SERVICE_BYTES_MAX // 1000 + 1, "the limit is 512 KiB"), (10, APP_BYTES_MAX // 10_000 + 1, "limit is 960 KiB")],
)
def test_settings_that_are_too_long_are_refused_with_a_way_out(services_count: int, kib: int, words: str) -> None:
    app: control.AppSpec = app_spec(**{f"s{number}": large_service(1, kib) for number in range(services_count)})
    (problem,) = check_app(app)
    assert words in str(problem) and "configs" in str(problem)
