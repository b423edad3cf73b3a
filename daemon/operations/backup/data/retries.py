"""Retries a backup or restore while its repository is locked, and turns its exceptions into a result."""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Awaitable, Callable

import trio

from daemon.agent.task_failure import TaskFailure
from daemon.node.errors import Refused
from proto.data_backups_pb2 import BackupProgress, BackupResult
from proto.process.background_loops import innermost, kind_and_place
from proto.process.backoff import Backoff
from runtime.errors import RuntimeFailure
from storage.errors import StorageFailure
from storage.restic.process import ResticFailure
from storage.restic.repository import Progress, Repository

logger = logging.getLogger(__name__)

LOCK_S_MAX = 2400.0  # restic treats a lock as stale after 30 minutes
PAUSE_S_MIN = 2.0
PAUSE_S_MAX = 60.0
CANCELLED = "it was cancelled"
FAILURES = (StorageFailure, OSError, Refused, RuntimeFailure, TaskFailure)

Attempt = Callable[[], Awaitable[BackupResult]]


def enter_phase(progress: BackupProgress, phase: str) -> Progress:
    """Sets the phase, and returns a callback that reports its progress in bytes."""

    def report_progress(done_bytes: int, total_bytes: int) -> None:
        progress.bytes = done_bytes
        progress.total_bytes = total_bytes

    progress.phase = phase
    progress.bytes = 0
    progress.total_bytes = 0
    return report_progress


async def retry_while_locked(
    repository: Repository, progress: BackupProgress, attempt: Attempt, seconds_max: float = LOCK_S_MAX
) -> BackupResult:
    deadline_s = trio.current_time() + seconds_max
    backoff = Backoff(PAUSE_S_MIN, PAUSE_S_MAX)
    while True:
        try:
            return await attempt()
        except ResticFailure as error:
            if not error.locked or trio.current_time() > deadline_s:
                raise
        enter_phase(progress, "waits for a lock of the repository; one that a crash has left expires in 30 minutes")
        await trio.sleep(backoff.delay)
        with contextlib.suppress(ResticFailure):
            await repository.unlock()
        backoff.increase()


async def result_of(attempt: Attempt) -> BackupResult:
    try:
        return await attempt()
    except Exception as error:
        if isinstance(cause := innermost(error), FAILURES):
            return BackupResult(error=str(cause) or type(cause).__name__)
        logger.exception("a backup or restore failed unexpectedly")
        return BackupResult(error=kind_and_place(error))
