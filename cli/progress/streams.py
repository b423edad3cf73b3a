"""Follows long-running streams, and reconnects for a limited time when a host fails."""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, TypeVar

from connection.cluster import Cluster
from connection.failure import EXIT_UNREACHABLE, CommandFailed
from proto.process.backoff import Backoff

if TYPE_CHECKING:
    from proto.control_pb2_grpc import ControlStub

T = TypeVar("T")

OUTAGE_SECONDS_MAX = 60.0
QUIET_SECONDS_MIN = 15.0  # a stream that stayed open this long was healthy, even without replies
_BACKOFF_SECONDS_MIN = 0.2
_BACKOFF_SECONDS_MAX = 2.0


def follow(
    cluster: Cluster,
    operation: str,
    invoke: Callable[[ControlStub], Iterator[T]],
    *,
    again: bool,
) -> Iterator[T]:
    """Yields the replies of `invoke`. Raises CommandFailed.

    With `again`, it reconnects when a working connection is lost and calls `invoke` again, which must resume where the
    caller left off.
    """
    last_contact_s: float | None = None
    backoff = Backoff(_BACKOFF_SECONDS_MIN, _BACKOFF_SECONDS_MAX)
    is_first_attempt = True
    while True:
        opened_s = math.inf
        try:
            cluster.open(operation)
            opened_s = time.monotonic()
            for reply in cluster.stream(operation, invoke):
                last_contact_s = time.monotonic()
                backoff.reset()
                yield reply
            return
        except CommandFailed as failure:
            if time.monotonic() - opened_s > QUIET_SECONDS_MIN:
                last_contact_s = time.monotonic()
                backoff.reset()
            if not again or failure.exit_code != EXIT_UNREACHABLE:
                raise
            # Retry the first attempt once. If a CA rotation or a restart ends a stream before its first reply, that
            # looks the same as a refused connection.
            may_have_run = is_first_attempt and opened_s < math.inf
            if not may_have_run and (last_contact_s is None or time.monotonic() - last_contact_s > OUTAGE_SECONDS_MAX):
                raise
        is_first_attempt = False
        cluster.reconnect()
        time.sleep(backoff.next())
