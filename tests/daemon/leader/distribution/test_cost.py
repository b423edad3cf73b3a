"""What a change costs the leader follows the change, and not the size of the cluster. Counted, never timed."""

from __future__ import annotations

from collections import Counter
from functools import partial

import pytest
import trio

from daemon.leader.loops import PAUSE_S_MIN, Loop
from daemon.leader.orchestration import plan
from daemon.leader.orchestration.controller import Orchestrator, relevant
from daemon.leader.sessions import BATCH_WAIT_S_MAX
from proto import objects_pb2 as objects
from tests.daemon.cluster_model import app_spec, service_spec
from tests.daemon.leader.distribution.fleet import (
    Commits,
    Fleet,
    add_node,
    in_fleet,
    model_of,
    report,
    start_tasks,
)
from tests.work import counted

SMALL, LARGE = 50, 500
Costs = dict[str, Counter[str]]


async def measure(patch: pytest.MonkeyPatch, fleet: Fleet) -> Costs:
    model, costs = fleet.model, Costs()

    async def count(name: str) -> None:
        await fleet.rest()
        costs[name] = fleet.counts.copy()
        fleet.counts.clear()

    def plan_service(*arguments: object, real: object = plan.plan_service, **options: object) -> object:
        fleet.counts["plans"] += 1
        return real(*arguments, **options)

    patch.setattr(plan, "plan_service", plan_service)
    orchestrator = Orchestrator(Commits(model), lambda: model.now_unix_ms)
    fleet.nursery.start_soon(fleet.loops.run, Loop("orchestrator", 30, orchestrator.work, wakes=relevant))
    await count("start")

    for host in fleet.hosts.values():
        host.on_instruction = start_tasks
    for name, node_id in (("the first restart, which builds indexes", "node-host-10"), ("restart", "node-host-20")):
        model.now_unix_ms += 3_600_000
        before = {task.meta.id for task in model.serving()}
        (crashed,) = (task for task in model.serving() if task.node_id == node_id)
        with counted() as work:
            report(fleet.host_of(crashed), crashed.meta.id, objects.TASK_STATE_FAILED)
            for _ in range(3):  # through its back-off
                await trio.sleep(1)
                model.now_unix_ms += 1_000
        fleet.counts["lines"] = work.lines
        await count(name)
        (replacement,) = {task.meta.id for task in model.serving()} - before
        assert replacement in fleet["host-1"].balanced and crashed.meta.id not in fleet["host-1"].balanced

    for number in range(len(fleet.hosts) + 1, len(fleet.hosts) + 4):
        add_node(model, number)
        await trio.sleep(0.015)
    await count("three joins")

    await fleet.elect()
    await count("the first sessions of those three")
    await fleet.elect()
    await count("election")
    return costs


@pytest.fixture(scope="module")
def costs() -> dict[int, Costs]:
    """Apps of ten tasks, and a task for each host."""
    found = {}
    for hosts in (SMALL, LARGE):
        model = model_of(hosts)
        for number in range(hosts // 10):
            model.deploy(app_spec(f"app-{number:03}", web=service_spec(10)))
        model.settle()
        with pytest.MonkeyPatch.context() as patch:
            found[hosts] = in_fleet(model, partial(measure, patch))
    return found


def test_one_restart_costs_the_same_at_50_and_at_500_hosts(costs: dict[int, Costs]) -> None:
    small, large = costs[SMALL]["restart"], costs[LARGE]["restart"]
    print(SMALL, dict(small), LARGE, dict(large))  # noqa: T201
    for what in ("plans", "instructions", "reports", "items"):
        assert 0 < large[what] <= small[what], what
    assert large["bytes"] <= 1.05 * small["bytes"]  # revisions have more digits
    assert large["instructions"] < SMALL
    assert large["lines"] <= 1.2 * small["lines"]  # of Python: nothing walks all hosts


def test_joins_share_one_message_to_each_host_and_nobody_answers(costs: dict[int, Costs]) -> None:
    joins = costs[LARGE]["three joins"]
    assert (joins["instructions"], joins["items"], joins["reports"]) == (LARGE, 3 * LARGE, 0)


def test_a_new_leader_sends_each_host_only_its_own_items(costs: dict[int, Costs]) -> None:
    for hosts in (SMALL, LARGE):
        assert costs[hosts]["election"]["items"] == 2 * hosts + 2  # each task and log, and two logs of crashed ones


def commits_for_reports(hosts: int) -> int:
    """Each host reports a failed task, 5 ms after the one before."""

    async def report_in_turn(fleet: Fleet) -> int:
        revision = fleet.model.store.revision
        for task in list(fleet.model.serving()):
            report(fleet.host_of(task), task.meta.id, objects.TASK_STATE_FAILED)
            await trio.sleep(0.005)
        await trio.sleep(BATCH_WAIT_S_MAX + PAUSE_S_MIN)
        assert not fleet.model.serving()
        return fleet.model.store.revision - revision

    model = model_of(hosts)
    model.deploy(app_spec("app", web=service_spec(hosts)))
    model.settle()
    return in_fleet(model, report_in_turn)


def test_more_reports_share_a_commit_while_many_hosts_report() -> None:
    assert commits_for_reports(200) / 200 < commits_for_reports(30) / 30 / 2
