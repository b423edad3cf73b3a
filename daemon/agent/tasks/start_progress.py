"""Reports the current step of a starting task. Each report is a write to the store, so short steps are skipped."""

from __future__ import annotations

from collections.abc import Callable

import trio

FIRST_REPORT_S = 1.0  # most tasks have started by then
REPORT_INTERVAL_S = 2.0


class StartProgress:
    """Records every step through `note`, while `run` periodically forwards the latest one."""

    def __init__(self, report: Callable[[str], None]) -> None:
        self._report = report
        self._step = ""

    def note(self, step: str) -> None:
        self._step = step

    async def run(self) -> None:
        """Reports until cancelled."""
        reported = ""
        await trio.sleep(FIRST_REPORT_S)
        while True:
            if self._step != reported:
                reported = self._step
                self._report(reported)
            await trio.sleep(REPORT_INTERVAL_S)
