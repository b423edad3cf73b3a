"""Describes an overloaded leader for `fairway status`, `fairway doctor` and alerts.

A leader that is `behind` lacks CPU, and suspends the heartbeat timeouts of hosts for at most `pause_left_ms` more. A
`busy` one has many changes queued. When many hosts miss their heartbeats at once (`hosts_unheard`), the leader delays
replacing their tasks for up to `hold_left_ms`.
"""

from __future__ import annotations

from collections.abc import Iterator

from proto.nodes_pb2 import Overload
from spec.formatting import duration_text


def overload_texts(overload: Overload) -> Iterator[tuple[str, str]]:
    """Yields a (problem, advice) pair for each sign of overload."""
    if overload.behind:
        time_left = _seconds(overload.pause_left_ms)
        pause_text = (
            f"replaces no tasks of silent hosts, for at most {time_left}, and " if overload.pause_left_ms else ""
        )
        yield (
            f"the leader is behind with its work: it {pause_text}admits few calls",
            "give its host more CPU, or hand over with `fairway raft transfer`",
        )
    elif overload.busy:
        yield "the leader has many changes waiting: it admits few calls", "check the voters' disks and network"
    if overload.hold_left_ms:
        yield (
            f"many hosts fell silent at once ({overload.hosts_unheard} of {overload.hosts_expected} are not heard): "
            f"their tasks are not replaced for up to {_seconds(overload.hold_left_ms)}",
            "check the CPU of the leader's host, and the network between it and the others",
        )


def _seconds(milliseconds: int) -> str:
    return duration_text(-(-milliseconds // 1000) * 1000)
