"""Writes timestamps to the disk of the volumes, so that the leader notices when that disk is rolled back."""

from __future__ import annotations

import contextlib
import logging
from pathlib import Path

import trio

from daemon.agent.reports import Reports
from daemon.node.host.view import HostView
from proto.process import clock, durable, ticker
from proto.storage_pb2 import DiskAge
from spec.volumes.trash import is_named

logger = logging.getLogger(__name__)

MARK = ".age"
MARK_INTERVAL_S = 300.0  # a rollback by less than this may not be noticed
POLL_INTERVAL_S = 10.0


async def mark_disk_age(pool: Path, view: HostView, reports: Reports) -> None:
    """Runs until cancelled. A host without named volumes writes and reports nothing."""
    age = DiskAge()
    next_write_s = 0.0
    while True:
        if trio.current_time() >= next_write_s and view.has_trash and any(map(is_named, view.volumes)):
            next_write_s = trio.current_time() + MARK_INTERVAL_S
            try:
                await trio.to_thread.run_sync(_write_timestamp, pool / MARK, age, clock.unix_ms())
                reports.disk_age(age)
            except OSError as error:
                logger.warning("%s cannot be written: %s", pool / MARK, error)
        await ticker.sleep(POLL_INTERVAL_S)


def _write_timestamp(path: Path, age: DiskAge, now_unix_ms: int) -> None:
    """Updates `age`: the timestamp found on disk when the daemon started, and the first and last written since."""
    if not age.first_unix_ms:
        with contextlib.suppress(FileNotFoundError, ValueError):
            age.found_unix_ms = int(path.read_text())
    timestamp = max(now_unix_ms, age.found_unix_ms + 1, age.last_unix_ms + 1)
    durable.write(path, f"{timestamp}\n".encode())
    age.first_unix_ms = age.first_unix_ms or timestamp
    age.last_unix_ms = timestamp
