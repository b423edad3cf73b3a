"""The history files of a host."""

from __future__ import annotations

from pathlib import Path

import trio

from daemon.monitoring.history.archive import Archive
from daemon.monitoring.history.store import HistoryStore


def test_an_archive_closes_its_file_when_the_daemon_stops(tmp_path: Path) -> None:
    archive, write_ahead_log = Archive(tmp_path), tmp_path / "own.sqlite-wal"

    async def main() -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(archive.close_on_cancel)
            await archive.with_local_store(HistoryStore.first_tick)
            assert write_ahead_log.exists()
            nursery.cancel_scope.cancel()

    trio.run(main)
    assert not write_ahead_log.exists()  # SQLite deletes it with the last connection
