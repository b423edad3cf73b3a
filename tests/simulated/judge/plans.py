"""The orchestrator's passes, which look only at what has changed, miss nothing."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator
from unittest.mock import patch

from daemon.leader.orchestration.plan import Plan
from daemon.leader.orchestration.work_queue import Agenda
from proto import objects_pb2 as objects
from tests.daemon.full_pass import checked_plan

HOSTS_MAX = 20  # in larger clusters only the leader's own sweep checks, whose warning fails a test too


@contextlib.contextmanager
def compared_with_full_passes() -> Iterator[None]:
    """A pass that differs raises, and the leader logs the traceback."""
    plain = Agenda.plan

    def plan(agenda: Agenda, now_unix_ms: int, new_id: Callable[[], str]) -> Plan:
        if len(agenda.store.table(objects.Node)) > HOSTS_MAX:
            return plain(agenda, now_unix_ms, new_id)
        return checked_plan(agenda, now_unix_ms, new_id)

    with patch.object(Agenda, "plan", plan):
        yield
