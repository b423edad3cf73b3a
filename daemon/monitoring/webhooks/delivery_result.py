"""Describes the outcome of one attempt to deliver a message by HTTP or mail."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field


@dataclass(frozen=True)
class DeliveryResult:
    """Holds the result of one delivery attempt.

    `problem` is empty on full success. `may_retry` means that a retry may help, and `partly` that only some recipients
    accepted the message. `status` is the receiver's status code. `response_text` may quote secrets.
    """

    problem: str = ""
    may_retry: bool = False
    retry_after_s: float = 0.0
    partly: bool = False
    status: str = field(default="", compare=False)
    response_text: str = field(default="", compare=False)

    @property
    def accepted(self) -> bool:
        return self.partly or not self.problem

    def wait_s(self, waits_s: Sequence[float], failures: int) -> float:
        """Returns the seconds until the next try, after `failures` earlier ones. The last of `waits_s` repeats."""
        return max(self.retry_after_s, waits_s[min(failures, len(waits_s) - 1)])
