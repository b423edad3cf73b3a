"""Decides, on the leader, which operations may use a target at the same time.

restic needs exclusive access to remove data or keys, or to repair a repository. Backups and restores share it, and a
verification reads alongside them. A run is one backup or restore, and a target is a restic repository.
"""

from __future__ import annotations

import contextlib
import math
from collections.abc import AsyncIterator, Callable, Iterator

import trio

from daemon.node.errors import Kind, Refused
from proto.data_backups_pb2 import BackupRun

POLL_S = 0.25


class TargetLocks:
    """Locks targets by name. `runs` returns the stored runs; `released` is called when a lock becomes free."""

    def __init__(self, runs: Callable[[], list[BackupRun]], released: Callable[[], None]) -> None:
        self.suspected: set[str] = set()  # targets suspected of damage; no backup begins until they are verified
        self._runs = runs
        self._on_released = released
        self._reserved_targets: set[str] = set()
        self._exclusive_targets: set[str] = set()
        self._admitted_run_ids: set[str] = set()  # ids of runs

    def is_reserved(self, name: str) -> bool:
        return name in self._reserved_targets

    def holds_back(self, run: BackupRun) -> bool:
        """Returns whether the run must wait. A run that a host accepted from an earlier leader never waits."""
        awaits_verification = run.target in self.suspected and not run.HasField("restore")
        return not run.node_id and (awaits_verification or run.target in self._exclusive_targets)

    @contextlib.contextmanager
    def admitted(self, run: BackupRun) -> Iterator[None]:
        """Marks a run that no longer has to wait as active for the duration of the block."""
        self._admitted_run_ids.add(run.id)
        try:
            yield
        finally:
            self._admitted_run_ids.remove(run.id)

    @contextlib.asynccontextmanager
    async def reserved(self, name: str, exclusive: bool, wait_s_max: float = math.inf) -> AsyncIterator[None]:
        """Reserves the target for one verification, clean-up or key change, or raises Refused.

        With `exclusive`, it also waits until no run is active, and makes new runs wait.
        """

        def is_free() -> bool:
            return name not in self._reserved_targets and not (
                exclusive and any(run.target == name for run in self._runs())
            )

        if not await _wait(is_free, wait_s_max):
            raise Refused(f"backup target {name} is in use; try again when that has ended", Kind.NOT_POSSIBLE)
        self._reserved_targets.add(name)
        if exclusive:
            self._exclusive_targets.add(name)
        try:
            yield
        finally:
            self._reserved_targets.remove(name)
            self._exclusive_targets.discard(name)
            self._on_released()

    async def backups_ended(self, name: str, wait_s_max: float) -> bool:
        """Waits until no backup writes to the target. Returns False on timeout."""

        def writes(run: BackupRun) -> bool:
            may_write = run.id in self._admitted_run_ids or not self.holds_back(run)
            return run.target == name and not run.HasField("restore") and may_write

        return await _wait(lambda: not any(map(writes, self._runs())), wait_s_max)


async def _wait(condition: Callable[[], bool], seconds_max: float) -> bool:
    """Waits for the condition; returns False on timeout. No other task runs between the last test and the return."""
    deadline_s = trio.current_time() + seconds_max
    while not condition():
        if trio.current_time() >= deadline_s:
            return False
        await trio.sleep(POLL_S)
    return True
