"""Compares a pass that looks only at the agenda and not at calm slots with one that looks at everything."""

from __future__ import annotations

import contextlib
import itertools
import math
from collections.abc import Iterator
from dataclasses import replace
from functools import partial

from daemon.leader.orchestration.plan import plan
from daemon.leader.orchestration.services import clean_slots
from daemon.leader.orchestration.work_queue import WorkQueue
from daemon.state.draft import Draft
from tests.daemon.plans import Pass, run_pass

_plan_of = WorkQueue.plan  # the simulated cluster replaces it


@contextlib.contextmanager
def _clean_slots_from(tasks: float) -> Iterator[None]:
    before, clean_slots.TASKS_MIN = clean_slots.TASKS_MIN, tasks
    try:
        yield
    finally:
        clean_slots.TASKS_MIN = before


def checked_plan(work_queue: WorkQueue, draft: Draft) -> Pass:
    """The agenda's next plan, with the wake-up time of the full one."""
    drawn: list[str] = []
    now_unix_ms, new_id = draft.now_unix_ms, draft.new_id

    def draw() -> str:
        drawn.append(new_id())
        return drawn[-1]

    store, draft.new_id = work_queue.store, draw
    with _clean_slots_from(0):
        planned = run_pass(partial(_plan_of, work_queue), draft)
    if work_queue.in_round or planned.more:
        return planned
    with _clean_slots_from(math.inf):
        ids = itertools.chain(drawn, map("missed-{}".format, itertools.count()))
        full_draft = Draft(store, now_unix_ms, ids.__next__)
        full_draft.jumped_unix_ms = draft.jumped_unix_ms
        full = run_pass(plan, full_draft, boundary=work_queue.boundary)
    ours, theirs = (
        {(change.table, change.id): change.after for change in each.builder.changes(store.get)}
        for each in (planned, full)
    )
    for key in {**ours, **theirs}:
        assert ours.get(key, "nothing") == theirs.get(key, "nothing"), (
            f"of {key}, the agenda's pass writes {ours.get(key, 'nothing')}, the full one {theirs.get(key, 'nothing')}"
        )
    if full.wake_at_unix_ms is not None:
        wakes = (planned.wake_at_unix_ms, *(work_queue.pending_work_of(each).wake_at_unix_ms for each in full.planned))
        assert any(each is not None and each <= full.wake_at_unix_ms for each in wakes), "the agenda misses a time"
    return replace(planned, wake_at_unix_ms=full.wake_at_unix_ms)
