"""Makes --timeout cover all waits of an operation on volumes."""

from __future__ import annotations

import argparse
from dataclasses import dataclass

from cli.catalogue.command import DefaultValue
from cli.durations import option_duration_ms


@dataclass
class Timeout:
    """Limits a command's waits: together from the start of the first one, or each alone with `for_each_wait`."""

    ms: int
    for_each_wait: bool = False
    _deadline_s: float | None = None

    def begin_wait(self, now_s: float) -> float:
        """Returns the deadline of a wait that begins now."""
        if self._deadline_s is None or self.for_each_wait:
            self._deadline_s = now_s + self.ms / 1000
        return self._deadline_s


def command_timeout(options: argparse.Namespace) -> Timeout:
    """Returns the command's one Timeout. Raises CommandFailed for a bad value, so call it before changing anything.

    The default applies to each wait, since a copy and the stop of its tasks may rightly take longer together.
    """
    if not isinstance(options.timeout, Timeout):
        is_default = isinstance(options.timeout, DefaultValue)
        options.timeout = Timeout(option_duration_ms("--timeout", options.timeout), for_each_wait=is_default)
    timeout: Timeout = options.timeout
    return timeout
