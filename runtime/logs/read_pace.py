"""Bounds how much a host reads of logs for one tenant's limited callers.

Flow control cannot do that: it holds a stream back only after megabytes, and hundreds of followers that each get a
few lines at a time keep the daemon busy long before.
"""

from __future__ import annotations

import trio

READS_PER_S_MAX = 50
LINES_PER_READ = 80  # cost as much as one read
BURST_S = 5.0


class ReadPace:
    """Readers that wait get more lines with each read, and lose none."""

    def __init__(self) -> None:
        self._busy_until_s: dict[str, float] = {}

    async def wait(self, share: str, lines: int = 0) -> None:
        """After a read. `share`: whose reads count together; empty: no limit."""
        if not share:
            return
        idle_s = trio.current_time() - BURST_S
        if share not in self._busy_until_s:
            self._busy_until_s = {name: until_s for name, until_s in self._busy_until_s.items() if until_s > idle_s}
        cost_s = (1 + lines / LINES_PER_READ) / READS_PER_S_MAX
        self._busy_until_s[share] = max(self._busy_until_s.get(share, idle_s), idle_s) + cost_s
        await trio.sleep_until(self._busy_until_s[share])
