"""Streams that go on for as long as the person looks: reconnected, with a bound, when a host goes away."""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Iterator
from typing import TypeVar

from cli.connection import Cluster
from cli.failure import EXIT_UNREACHABLE, CommandFailed
from proto import control_pb2_grpc
from proto.process.backoff import Backoff

T = TypeVar("T")

OUTAGE_SECONDS_MAX = 60.0
QUIET_SECONDS_MIN = 15.0  # a stream that stays open this long was good, also if it had nothing to say
_BACKOFF_SECONDS_MIN = 0.2
_BACKOFF_SECONDS_MAX = 2.0


def follow(
    cluster: Cluster,
    operation: str,
    invoke: Callable[[control_pb2_grpc.ControlStub], Iterator[T]],
    *,
    again: bool,
) -> Iterator[T]:
    """The replies of `invoke`. With `again`, a connection that is lost after it was good is made anew and
    `invoke` called again: it starts where the caller got to. Raises CommandFailed."""
    heard: float | None = None
    backoff, first = Backoff(_BACKOFF_SECONDS_MIN, _BACKOFF_SECONDS_MAX), True
    while True:
        opened = math.inf
        try:
            cluster.open(operation)
            opened = time.monotonic()
            for reply in cluster.stream(operation, invoke):
                heard = time.monotonic()
                backoff.reset()
                yield reply
            return
        except CommandFailed as failure:
            if time.monotonic() - opened > QUIET_SECONDS_MIN:
                heard = time.monotonic()
                backoff.reset()
            if not again or failure.exit_code != EXIT_UNREACHABLE:
                raise
            # A young, quiet stream that a rotation or a restart ends looks like one that was refused.
            may_have_run = first and opened < math.inf
            if not may_have_run and (heard is None or time.monotonic() - heard > OUTAGE_SECONDS_MAX):
                raise
        first = False
        cluster.reconnect()
        time.sleep(backoff.next())
