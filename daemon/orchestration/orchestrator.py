"""Looks at the store, plans, commits: again whenever something relevant changed."""

from __future__ import annotations

import importlib
import sys
from collections.abc import Callable
from typing import TYPE_CHECKING, Protocol, cast

import trio

from proto import objects_pb2 as objects
from raft.store import Change, ChangeBatch, Store
from raft.transaction import TransactionBuilder

if TYPE_CHECKING:
    from daemon.orchestration.plan import Plan

RELEVANT_TABLES = frozenset({"apps", "images", "nodes", "services", "tasks", "tenants", "volumes"})
SHARE_MAX = 0.1  # of the time, while much changes: the larger the store, the rarer the plans
LOOK_AGAIN_S_MAX = 30.0  # a pass at least this often, whatever was or was not heard

PlanNow = Callable[[Store, int, Callable[[], str]], tuple[TransactionBuilder, "Plan"]]


class Commits(Protocol):
    """daemon/leader/writer.py's Writer: plans against the newest state and commits, anew where it conflicts."""

    @property
    def store(self) -> Store: ...

    async def commit(self, plan: PlanNow, actor: str, request_id: str = "") -> tuple[Plan, int]: ...


class Orchestrator:
    """Of one time in office, after its read barrier."""

    def __init__(self, writer: Commits, now_unix_ms: Callable[[], int]) -> None:
        self._writer = writer
        self._now_unix_ms = now_unix_ms

    async def work(self) -> float:
        """Plans and commits once; seconds until the next time, if nothing relevant changes before."""
        # The scheduler's NumPy takes 20 MB and some tenths of a second to load: only a host that leads pays for it, and
        # nothing else waits meanwhile.
        if "daemon.orchestration.plan" not in sys.modules:
            await trio.to_thread.run_sync(importlib.import_module, "daemon.orchestration.plan")
        from daemon.orchestration.plan import plan

        def plan_now(store: Store, now_unix_ms: int, new_id: Callable[[], str]) -> tuple[TransactionBuilder, Plan]:
            planned = plan(store, now_unix_ms, new_id)
            return planned.builder, planned

        planned, _ = await self._writer.commit(plan_now, actor="leader")
        if planned.more:
            return 0.0
        if planned.wake_at_unix_ms is None:
            return LOOK_AGAIN_S_MAX
        return min(max(planned.wake_at_unix_ms - self._now_unix_ms(), 0) / 1000, LOOK_AGAIN_S_MAX)


def relevant(batch: ChangeBatch) -> bool:
    """Whether a new plan may differ from the last one."""
    return any(change.table in RELEVANT_TABLES and _matters(change) for change in batch.changes)


def _matters(change: Change) -> bool:
    """Hosts report every step of a start; plans only ask whether a task runs, is ready, has ended or is gone."""
    if change.table != "tasks" or change.before is None or change.after is None:
        return True
    before, after = cast(objects.Task, change.before), cast(objects.Task, change.after)
    return _gist(before) != _gist(after) or after.meta.updated_unix_ms < before.meta.updated_unix_ms  # by a clock jump


def _gist(task: objects.Task) -> tuple[object, ...]:
    running = task.status.state == objects.TASK_STATE_RUNNING
    settled = task.status.state if task.status.state >= objects.TASK_STATE_EXITED else 0
    status = (running, settled, task.status.ready, task.status.health)
    return (task.desired, task.node_id, bool(task.address), task.generation, task.absence, *status)
