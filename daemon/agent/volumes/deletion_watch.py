"""Holds the open files of a volume in use as soon as a program of the host may be about to delete it.

`mv` and `rm -r` must open the folder that contains the data, which no task can see. So does a harmless `du`; that only
makes the host hold some descriptors for a few seconds. The image of a volume is held by its loop device anyway.
"""

from __future__ import annotations

import contextlib
import logging
from pathlib import Path

import trio
from trio.to_thread import run_sync

from daemon.agent.volumes.mount_guard import MountGuard
from storage.folder_events import FolderEvents

logger = logging.getLogger(__name__)

QUIET_S = 5.0  # the files are held until nothing has happened for this long
HOLD_S_MAX = 60.0
LOOK_S = 0.05  # between two looks at what the tasks have open


class DeletionWatch:
    def __init__(self, guard: MountGuard) -> None:
        self._guard = guard
        self._opened_s: dict[str, float] = {}  # by the id of a volume whose files are held: its last event
        self._threads = trio.CapacityLimiter(2)  # a walk over all volumes must not take all of the daemon's

    async def run(self) -> None:
        """Runs until cancelled."""
        while not self._folders():
            await self._guard.changed.next.wait()
        try:
            events = FolderEvents()
        except OSError as error:
            logger.warning("a deletion of volumes in use is noticed only later: inotify: %s", error.strerror)
            return
        with contextlib.closing(events):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._follow_uses, events)
                while True:
                    for volume_id in await events.wait():
                        if volume_id not in self._opened_s:
                            nursery.start_soon(self._hold, volume_id)
                        self._opened_s[volume_id] = trio.current_time()

    def _folders(self) -> dict[str, Path]:
        uses = self._guard.records.uses.items()
        return {volume_id: self._guard.folder_of(volume_id, use) for volume_id, use in uses if not use.is_image}

    async def _follow_uses(self, events: FolderEvents) -> None:
        while True:
            changed = self._guard.changed.next
            await run_sync(events.watch, self._folders())
            await changed.wait()

    async def _hold(self, volume_id: str) -> None:
        guard = self._guard
        deleted_count = 0
        deleted_s = 0.0

        def is_quiet() -> bool:
            """A task that keeps deleting its own files must not keep them held for ever."""
            opened_s = self._opened_s[volume_id]
            return trio.current_time() >= min(max(opened_s, deleted_s) + QUIET_S, opened_s + HOLD_S_MAX)

        try:
            async with guard.holding_files(volume_id) as held:
                while not is_quiet():
                    earlier_count = deleted_count
                    if (use := guard.records.uses.get(volume_id)) is not None and use.tasks:
                        with contextlib.suppress(OSError):
                            deleted_count = await run_sync(held.update, use, limiter=self._threads)
                    if deleted_count > earlier_count:
                        deleted_s = trio.current_time()
                    await trio.sleep(LOOK_S)
        finally:
            del self._opened_s[volume_id]
