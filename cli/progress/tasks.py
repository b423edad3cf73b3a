"""Watches tasks across leader changes and lost connections."""

from __future__ import annotations

import time
from collections.abc import Iterator
from copy import deepcopy
from operator import methodcaller

from cli.progress.streams import OUTAGE_SECONDS_MAX
from connection.cluster import Cluster
from connection.failure import EXIT_TIMED_OUT, EXIT_UNREACHABLE, CommandFailed
from proto import control_pb2
from proto.process.backoff import Backoff
from proto.rules.task_listings import full_listings

_BACKOFF_SECONDS_MIN = 0.1
_BACKOFF_SECONDS_MAX = 2.0


class WaitedTooLong(Exception):
    """Reports that the deadline has passed."""


def watch_tasks(
    cluster: Cluster,
    operation: str,
    request: control_pb2.ListTasksRequest,
    deadline: float,
    tick_seconds_max: float | None = None,
) -> Iterator[control_pb2.ListTasksReply]:
    """Yields a task listing at once, after each change, and at least every `tick_seconds_max` if that is set.

    Raises WaitedTooLong when time.monotonic() passes `deadline`, and CommandFailed when the cluster has been
    unreachable for OUTAGE_SECONDS_MAX.
    """
    request = deepcopy(request)
    request.changes_only = True
    last_contact_s = time.monotonic()
    backoff = Backoff(_BACKOFF_SECONDS_MIN, _BACKOFF_SECONDS_MAX)
    while True:
        now = time.monotonic()
        if now >= deadline:
            raise WaitedTooLong
        seconds = deadline - now if tick_seconds_max is None else min(deadline - now, tick_seconds_max)
        try:
            replies = cluster.stream(operation, methodcaller("WatchTasks", request, timeout=seconds))
            for reply in full_listings(replies):
                last_contact_s = time.monotonic()
                backoff.reset()
                yield reply
        except CommandFailed as failure:
            if failure.exit_code == EXIT_TIMED_OUT:
                last_contact_s = time.monotonic()
                continue
            if failure.exit_code != EXIT_UNREACHABLE or time.monotonic() - last_contact_s > OUTAGE_SECONDS_MAX:
                raise
            cluster.reconnect()
        # Also back off if the server ended the stream, because it is shutting down or has lost leadership.
        time.sleep(min(backoff.next(), max(0.0, deadline - time.monotonic())))
