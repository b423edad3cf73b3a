"""The orchestrator's passes, which look only at what has changed, miss nothing."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from unittest.mock import patch

from daemon.leader.orchestration.plan import PassResult
from daemon.leader.orchestration.work_queue import WorkQueue
from daemon.state.draft import Draft
from proto import objects_pb2 as objects
from tests.daemon.full_pass import checked_plan

HOSTS_MAX = 20  # in larger clusters only the leader's own sweep checks, whose warning fails a test too


@contextlib.contextmanager
def compared_with_full_passes() -> Iterator[None]:
    """A pass that differs raises, and the leader logs the traceback."""
    plain = WorkQueue.plan

    def plan(work_queue: WorkQueue, draft: Draft) -> PassResult:
        if len(work_queue.store.table(objects.Node)) > HOSTS_MAX:
            return plain(work_queue, draft)
        return checked_plan(work_queue, draft)

    with patch.object(WorkQueue, "plan", plan):
        yield
