"""Simulates a disk with real SQLite files, whose unsynced sectors are torn by power cuts.

With write-ahead logging and synchronous=FULL, a commit appends to the WAL and syncs it; a checkpoint writes the
synced WAL into the database and syncs that. So a cut within a commit leaves any mixture of the old and new
sectors of the WAL beside the old database, or the new WAL beside any mixture of the old and new database.
(https://www.sqlite.org/wal.html, https://www.sqlite.org/atomiccommit.html)
"""

from __future__ import annotations

import random
import sqlite3
import tempfile
from pathlib import Path

from raft.database import open_database
from raft.simulation.disk import Disk, initial_database

SECTOR_BYTES = 512
WAL_HEADER_BYTES = 32
MEMORY_FOLDER = Path("/dev/shm")  # noqa: S108 - chosen only because fsync is fast there


class FileDisk(Disk):
    """Keeps the database in a temporary folder, which `close` removes."""

    def __init__(self, content: bytes, rng: random.Random) -> None:
        self._rng = rng
        self._folder = tempfile.TemporaryDirectory(dir=MEMORY_FOLDER if MEMORY_FOLDER.is_dir() else None)
        self._path = Path(self._folder.name) / "cluster.sqlite"
        self._path.write_bytes(content)
        super().__init__(content)

    def __post_init__(self) -> None:
        self._connection = self._open()

    def lose_power(self) -> None:
        database, log = self._read_files()
        self._write_files(database, log)
        self.broken = self.error_next = False
        self.cut_in_statements = 0
        self.cut_at = ""

    def lose_all(self) -> None:
        self._write_files(initial_database(0), b"")
        self.lose_power()

    def close(self) -> None:
        self._connection.close()
        self._folder.cleanup()

    def _open(self) -> sqlite3.Connection:
        connection = open_database(self._path)
        connection.execute("pragma wal_autocheckpoint=8")  # so that cuts hit checkpoints too
        return connection

    def _cut(self, sql: str) -> None:
        if sql != "commit":
            return
        self.torn += 1
        database_before, log_before = self._read_files()
        self._connection.execute(sql)
        database_after, log_after = self._read_files()
        if database_before != database_after and self._rng.random() < 0.7:
            self._write_files(_torn(database_before, database_after, self._rng), log_after)
        else:
            # A restarted log has its header synced before its first frame is written (walWriteFrames).
            log_with_new_header = log_after[:WAL_HEADER_BYTES] + log_before[WAL_HEADER_BYTES:]
            self._write_files(database_before, _torn(log_with_new_header, log_after, self._rng))

    def _read_files(self) -> tuple[bytes, bytes]:
        log = Path(f"{self._path}-wal")
        return self._path.read_bytes(), log.read_bytes() if log.exists() else b""

    def _write_files(self, database: bytes, log: bytes) -> None:
        self._connection.close()
        Path(f"{self._path}-shm").unlink(missing_ok=True)
        self._path.write_bytes(database)
        Path(f"{self._path}-wal").write_bytes(log)
        self._connection = self._open()


def _torn(before: bytes, after: bytes, rng: random.Random) -> bytes:
    """Returns a random mix of old and new sectors. Those beyond the old end may be absent or zero."""
    length = rng.choice((len(before), len(after), rng.randint(min(len(before), len(after)), len(after))))
    new_probability = rng.random()
    sectors: list[bytes] = []
    for start in range(0, length, SECTOR_BYTES):
        is_new = rng.random() < new_probability
        end = min(start + SECTOR_BYTES, length)
        sectors.append((after if is_new else before)[start:end].ljust(end - start, b"\0"))
    return b"".join(sectors)
