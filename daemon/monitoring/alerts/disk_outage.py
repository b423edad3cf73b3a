"""Remembers that a full disk left this voter without a leader, to report it when alerts work again. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from proto.alerts_pb2 import Symptom
from spec.alerts import DISK_WAS_FULL
from spec.formatting import duration_text

REPORTED_S = 600.0  # how long an outage is reported after it has ended
ADVICE = "find out what filled the disk (`fairway df -v`, and `du -x` on the host), or it may happen again"


class DiskOutage:
    """Follows the outage in memory, since nothing can be stored while it lasts."""

    def __init__(self) -> None:
        self._began_s: float | None = None
        self._ended_s: float | None = None

    def note(self, now_s: float, *, stopped_for_space: bool, has_leader: bool) -> None:
        """Records the voter's current state.

        An outage that begins while the previous one is still being reported counts as part of it.
        """
        if self._ended_s is not None and now_s - self._ended_s >= REPORTED_S:
            self._began_s = self._ended_s = None
        if stopped_for_space and not has_leader:
            self._began_s = now_s if self._began_s is None else self._began_s
            self._ended_s = None
        elif has_leader and self._began_s is not None and self._ended_s is None:
            self._ended_s = now_s

    def symptoms(self) -> Iterator[Symptom]:
        if self._began_s is not None and self._ended_s is not None:
            duration = duration_text(round(self._ended_s - self._began_s) * 1000)
            yield Symptom(
                alert=DISK_WAS_FULL,
                reason=f"a full disk left the host without a leader for about {duration}: commands and alerts failed",
                advice=ADVICE,
            )
