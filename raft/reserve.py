"""Reserves space within a member's own files, so that it can keep writing when the disk is full.

Freed space would go to whichever program writes next, so the reserve is never returned to the file system:
- The write-ahead log is preallocated. SQLite deletes it when the last connection closes, so a second hard link (the
  "spare") keeps its blocks and inode for the next start.
- The database keeps free pages, which SQLite uses before it grows the file. They come from filler rows that are written
  and then deleted.

A copy-on-write file system, such as btrfs or ZFS, still needs free space for every write.
"""

from __future__ import annotations

import contextlib
import ctypes
import logging
import os
import sqlite3
from pathlib import Path

from raft.wal_check import SUFFIX as WAL_SUFFIX
from raft.wal_check import empty_header

log = logging.getLogger(__name__)

SPARE_SUFFIX = "-spare"
WAL_BYTES = 16 << 20  # four times what the write-ahead log holds between two checkpoints
FREE_BYTES_MIN = 6 << 20  # with less free space in the database, FILLER_ROWS rows are written and deleted again
FILLER_ROWS = 10
FILLER_ROW_BYTES = 1 << 20
AMPLE_BYTES = 32 << 20  # the reserve grows only while the disk has more than this free
CHECK_INTERVAL_S = 5.0
_KEEP_SIZE = 1  # FALLOC_FL_KEEP_SIZE


def restore_wal(database: Path) -> None:
    """Empties the preallocated write-ahead log and links it into place, unless the database has one.

    Call it before opening the database.
    """
    wal, spare = _wal_paths(database)
    if wal.exists() or not database.exists():
        return
    with contextlib.suppress(OSError):  # SQLite then creates a log
        with spare.open("r+b", 0) as file:
            file.write(empty_header(os.urandom(8)))
            os.fsync(file.fileno())  # its old frames must never be taken for new ones
        wal.hardlink_to(spare)


class Reserve:
    """Maintains the reserve of an open database, in the thread that writes it."""

    def __init__(self, database: sqlite3.Connection, path: Path) -> None:
        self._database = database
        self._path = path
        self._due_s = float("-inf")
        self._filler_rows: int | None = None
        self._wal_reserved = False
        self._schema_version = 0

    def maintain(self, now_s: float) -> None:
        """Refills the reserve one row at a time, retrying failures later. Call it often, between transactions."""
        if now_s < self._due_s:
            return
        self._due_s = now_s + CHECK_INTERVAL_S
        try:
            if self._filler_rows is None:
                self._database.execute("create table if not exists reserve (filler blob not null) strict")
                self._filler_rows = self._query_int("select count(*) from reserve")
            free_bytes = self._query_int("pragma freelist_count") * self._query_int("pragma page_size")
            # A vacuum truncates the WAL, and can be detected because it changes the schema version.
            self._wal_reserved &= self._query_int("pragma schema_version") == self._schema_version
            if self._wal_reserved and not self._filler_rows and free_bytes >= FREE_BYTES_MIN:
                return
            disk = os.statvfs(self._path.parent)
            has_ample_space = disk.f_bfree * disk.f_frsize > AMPLE_BYTES
            if (
                has_ample_space
                and self._filler_rows < FILLER_ROWS
                and (self._filler_rows or free_bytes < FREE_BYTES_MIN)
            ):
                self._database.execute("insert into reserve values (zeroblob(?))", (FILLER_ROW_BYTES,))
                self._filler_rows += 1
                self._database.execute("pragma wal_checkpoint(passive)").fetchall()  # only this allocates the pages
                self._due_s = now_s
            elif self._filler_rows:
                self._delete_rows()
            if has_ample_space and not self._wal_reserved:
                self._reserve_wal()
                self._schema_version = self._query_int("pragma schema_version")
                self._wal_reserved = True
        except (sqlite3.Error, OSError) as error:
            log.debug("the reserve of the cluster's state is not complete: %s", error)

    def _query_int(self, query: str) -> int:
        return int(self._database.execute(query).fetchall()[0][0])

    def _delete_rows(self) -> None:
        previous_mode = self._query_int("pragma secure_delete")
        self._database.execute("pragma secure_delete=off")  # it would overwrite all pages of the rows
        try:
            self._database.execute("delete from reserve")
        finally:
            self._database.execute(f"pragma secure_delete={'fast' if previous_mode == 2 else previous_mode}")
        self._filler_rows = 0

    def _reserve_wal(self) -> None:
        wal, spare = _wal_paths(self._path)
        if not (spare.exists() and spare.samefile(wal)):
            spare.unlink(missing_ok=True)
            spare.hardlink_to(wal)
        libc = ctypes.CDLL(None, use_errno=True)
        with wal.open("r+b", 0) as file:  # closing a file drops its locks, but SQLite holds none on this one
            if libc.fallocate(file.fileno(), _KEEP_SIZE, ctypes.c_int64(0), ctypes.c_int64(WAL_BYTES)):
                raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))


def _wal_paths(database: Path) -> tuple[Path, Path]:
    """Returns the paths of the write-ahead log and of its spare hard link."""
    return database.with_name(database.name + WAL_SUFFIX), database.with_name(database.name + SPARE_SUFFIX)
