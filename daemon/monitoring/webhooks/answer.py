"""Describes the outcome of one attempt to deliver a message by HTTP or mail."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field


@dataclass(frozen=True)
class Answer:
    """`problem`: empty where all was taken. `again`: another try may help. `partly`: some recipients took it.
    `status`: the receiver's code. `said`: its own words, which may quote secrets."""

    problem: str = ""
    again: bool = False
    retry_after_s: float = 0.0
    partly: bool = False
    status: str = field(default="", compare=False)
    said: str = field(default="", compare=False)

    @property
    def taken(self) -> bool:
        return self.partly or not self.problem

    def wait_s(self, waits_s: Sequence[float], failures: int) -> float:
        """Before the next try, after so many earlier `failures`. The last of `waits_s` is repeated."""
        return max(self.retry_after_s, waits_s[min(failures, len(waits_s) - 1)])
