"""The step that a starting task is at. Each report is a write to the store, so only steps that last are reported."""

from __future__ import annotations

from collections.abc import Callable

import trio

FIRST_REPORT_S = 1.0  # most tasks have started by then
REPORT_INTERVAL_S = 2.0


class StartProgress:
    """`note` every step; `run` passes on the latest one from time to time."""

    def __init__(self, report: Callable[[str], None]) -> None:
        self._report = report
        self._step = ""

    def note(self, step: str) -> None:
        self._step = step

    async def run(self) -> None:
        """Until cancelled."""
        reported = ""
        await trio.sleep(FIRST_REPORT_S)
        while True:
            if self._step != reported:
                reported = self._step
                self._report(reported)
            await trio.sleep(REPORT_INTERVAL_S)
