"""Runs the orchestrator's loop: plans what is in the work queue and commits it, after every relevant change.

A *pass* plans once and commits once. A *round* is the run of passes that handles all work that is due. A *sweep* plans
everything, a slice at a time, to find work that the queue has missed. A fault boundary catches and records an error in
the planning of one object, so that the other objects are still planned.
"""

from __future__ import annotations

import importlib
import logging
import sys
from collections.abc import Callable
from typing import TYPE_CHECKING, Protocol, cast

import trio

from daemon.state.draft import Draft, Plan
from proto import objects_pb2 as objects
from proto.process import ticker
from proto.process.fault_boundary import NO_BOUNDARY, RoundFaultBoundary
from raft.store import Change, ChangeBatch, Store

if TYPE_CHECKING:
    from daemon.leader.orchestration.plan import PassResult
    from daemon.leader.orchestration.sweep import Sweep
    from daemon.leader.orchestration.work_queue import WorkQueue

logger = logging.getLogger(__name__)

RELEVANT_TABLES = frozenset(
    {"addresses", "apps", "clusters", "images", "nodes", "services", "tasks", "tenants", "volumes"}
)
SHARE_MAX = 0.1  # largest share of the time spent planning under many changes
FULL_PASS_INTERVAL_S = 30.0  # a pass runs at least this often, even without changes; also the pause between sweeps
ROUND_S_MAX = 1.0  # longest run of passes without a pause
SLICE_EVERY_S = 1.0  # interval between the slices of a sweep
MISSED = "the full pass found work that no change had led to"
MISSED_SHOWN_MAX = 5


class Committer(Protocol):
    """Describes `Writer` (daemon/leader/writer.py), which plans on the newest state, commits, and retries conflicts."""

    @property
    def store(self) -> Store: ...

    async def commit(self, plan: Plan[PassResult]) -> PassResult: ...


class Orchestrator:
    """Drives the planners for one leader term. It is created after the term's read barrier."""

    def __init__(
        self, writer: Committer, now_unix_ms: Callable[[], int], boundary: RoundFaultBoundary = NO_BOUNDARY
    ) -> None:
        self._finished_revision = 0  # the store's revision when the last round ended
        self.boundary = boundary
        self._writer = writer
        self._now_unix_ms = now_unix_ms
        self._queue_and_sweep: tuple[WorkQueue, Sweep] | None = None
        self._sweep_at_s = trio.current_time() + FULL_PASS_INTERVAL_S
        self._poll_at_s = 0.0
        self._revision = 0  # the store's revision at the last pass

    def has_finished(self, revision: int) -> bool:
        """Returns whether a round has ended that saw the store at this revision or later."""
        return self._finished_revision >= revision

    async def work(self) -> float:
        """Plans and commits what is due. Returns the seconds until the next call, barring relevant changes."""
        work_queue, sweep = self._queue_and_sweep = self._queue_and_sweep or await self._load_planners()
        began_s = trio.current_time()

        def plan_now(draft: Draft) -> PassResult:
            self._revision = draft.store.revision
            return work_queue.plan(draft)

        has_work = (
            self._revision != self._writer.store.revision or began_s >= self._poll_at_s or not self._wait_s(work_queue)
        )
        while has_work:
            self._poll_at_s = 0.0  # retry at once if the commit fails
            result = await self._writer.commit(plan_now)
            work_queue.committed(result)
            has_work = result.more or work_queue.in_round
            if not has_work:
                self._finished_revision = self._revision
            await trio.lowlevel.checkpoint()
            if has_work and trio.current_time() - began_s >= ROUND_S_MAX:
                return 0.0
            self._poll_at_s = trio.current_time() + FULL_PASS_INTERVAL_S
        if trio.current_time() >= self._sweep_at_s:
            self._sweep_at_s = ticker.next_tick(SLICE_EVERY_S)
            if missed_work := sweep.step(self._now_unix_ms()):
                logger.warning("%s: %s", MISSED, ", ".join(missed_work[:MISSED_SHOWN_MAX]))
                self._poll_at_s = 0.0
            if not sweep.under_way:
                self._sweep_at_s = trio.current_time() + FULL_PASS_INTERVAL_S
        return min(self._wait_s(work_queue), max(min(self._sweep_at_s, self._poll_at_s) - trio.current_time(), 0))

    def _wait_s(self, work_queue: WorkQueue) -> float:
        if work_queue.in_round:  # also when a sweep has consumed a due timer
            return 0.0
        wake_at_unix_ms = work_queue.wake_at_unix_ms
        return FULL_PASS_INTERVAL_S if wake_at_unix_ms is None else max(wake_at_unix_ms - self._now_unix_ms(), 0) / 1000

    async def _load_planners(self) -> tuple[WorkQueue, Sweep]:
        # The scheduler's NumPy takes 20 MB and some tenths of a second to load: only a host that leads pays for it, and
        # nothing else waits meanwhile.
        if "daemon.leader.orchestration.plan" not in sys.modules:
            await trio.to_thread.run_sync(importlib.import_module, "daemon.leader.orchestration.plan")
        from daemon.leader.orchestration.sweep import Sweep
        from daemon.leader.orchestration.work_queue import WorkQueue

        work_queue = WorkQueue(self._writer.store, boundary=self.boundary)
        return work_queue, Sweep(self._writer.store, work_queue)


def relevant(batch: ChangeBatch) -> bool:
    """Returns whether these changes may lead to a different plan."""
    return any(change.table in RELEVANT_TABLES and _affects_plans(change) for change in batch.changes)


def _affects_plans(change: Change) -> bool:
    """Returns False for the intermediate steps of a task's start.

    Planners only ask whether a task runs, is ready, has ended or has been cleaned up.
    """
    if change.table != "tasks" or change.before is None or change.after is None:
        return True
    before = cast(objects.Task, change.before)
    after = cast(objects.Task, change.after)
    clock_went_back = after.meta.updated_unix_ms < before.meta.updated_unix_ms
    return _planning_fields(before) != _planning_fields(after) or clock_went_back


def _planning_fields(task: objects.Task) -> tuple[object, ...]:
    running = task.status.state == objects.TASK_STATE_RUNNING
    end_state = task.status.state if task.status.state >= objects.TASK_STATE_EXITED else 0
    status = (running, end_state, task.status.ready, task.status.health, task.status.scan_answered_unix_ms)
    role = (task.status.primary, task.hand_over_unix_ms, task.status.hand_over_problem)
    return (task.desired, task.node_id, bool(task.address), task.generation, task.absence, *status, *role)
