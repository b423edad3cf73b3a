"""Manages a member's SQLite file, which holds the Raft log, the vote and a readable form of the store's tables.

    sqlite3 /var/lib/fairway/raft/cluster.sqlite "select name, text from tasks"

The file uses WAL mode with synchronous=FULL, so a committed transaction survives a power cut. Every row that a restart
depends on carries a CRC-32, since SQLite itself does not notice a flipped bit.
"""

from __future__ import annotations

import errno
import os
import sqlite3
import zlib
from collections.abc import Sequence
from itertools import chain
from pathlib import Path

from proto.process import durable
from proto.process.folders import is_full
from raft.errors import DatabaseBusy, DiskFull, MemberFault, NotWritten, StateDamaged
from raft.reserve import restore_wal
from raft.schema import KINDS
from raft.wal_check import SUFFIX as WAL_SUFFIX
from raft.wal_check import check_wal

FILE_NAME = "cluster.sqlite"
FORMAT = 1
WAL_PAGES = 1000  # the WAL is checkpointed after this many pages of 4 KiB
ROWS_AT_ONCE = (64, 16, 4, 1)  # rows per statement; few sizes, since each statement is compiled and cached
CACHE_KIB = 2048
# How long to wait for another program's lock. No heartbeat is sent meanwhile, so this is below the election timeout.
BUSY_SECONDS_MAX = 0.5
_BUSY = (sqlite3.SQLITE_BUSY, sqlite3.SQLITE_LOCKED)
_TRANSIENT_ERRORS = (errno.EMFILE, errno.ENFILE, errno.ENOMEM, errno.EINTR, errno.EAGAIN)
NO_ROOM = "no room for the cluster's state: free some on the disk that holds it"

_TABLES = """
create table if not exists raft_log (
    log_index integer primary key, term integer not null, command blob not null, crc integer not null
) strict;
create table if not exists raft_state (
    one integer primary key check (one = 1), term integer not null, voted_for text,
    commit_index integer not null, crc integer not null
) strict;
create table if not exists raft_identity (
    one integer primary key check (one = 1), log_id integer not null, crc integer not null
) strict;
create table if not exists store_state (
    one integer primary key check (one = 1), applied_index integer not null, applied_term integer not null,
    revision integer not null, membership blob not null, crc integer not null
) strict;
create table if not exists requests (
    position integer primary key, request_id text not null, result blob not null, crc integer not null
) strict;
"""
_OBJECT_TABLE = """
create table if not exists {table} (
    id text primary key, name text not null, version integer not null, object blob not null,
    crc integer not null, text text
) strict, without rowid;
"""


def checksum(*parts: int | bytes | str | None) -> int:
    """Returns a CRC-32 of the parts, each prefixed with its length to keep the boundaries unambiguous."""
    pieces: list[bytes] = []
    for part in parts:
        if isinstance(part, bytes):
            content = part
        elif isinstance(part, str):
            content = part.encode()
        else:
            content = b"-" if part is None else b"%d" % part
        pieces += (b"%d:" % len(content), content)
    return zlib.crc32(b"".join(pieces))


def entry_checksum(index: int, term: int, command: bytes) -> int:
    """Computes `checksum(index, term, command)` faster, because every write needs it."""
    index_bytes = b"%d" % index
    term_bytes = b"%d" % term
    return zlib.crc32(
        b"%d:%b%d:%b%d:%b" % (len(index_bytes), index_bytes, len(term_bytes), term_bytes, len(command), command)
    )


def object_checksum(identifier: str, content: bytes) -> int:
    """Computes `checksum(identifier, content)` faster, because startup needs it for every object."""
    id_bytes = identifier.encode()
    return zlib.crc32(b"%d:%b%d:%b" % (len(id_bytes), id_bytes, len(content), content))


def request_checksum(position: int, request_id: str, result: bytes) -> int:
    """Computes `checksum(position, request_id, result)` faster, because every write needs it."""
    position_bytes = b"%d" % position
    id_bytes = request_id.encode()
    return zlib.crc32(
        b"%d:%b%d:%b%d:%b" % (len(position_bytes), position_bytes, len(id_bytes), id_bytes, len(result), result)
    )


def insert_rows(
    database: sqlite3.Connection, prefix: str, placeholders: str, rows: Sequence[tuple[object, ...]]
) -> None:
    """Inserts many rows per statement. `prefix` ends in "values", and `placeholders` is for one row.

    `executemany` would release the GIL twice per row, and wait for it each time if the main thread is busy.
    """
    offset = 0
    for count in ROWS_AT_ONCE:
        while len(rows) - offset >= count:
            database.execute(
                prefix + ",".join([placeholders] * count), tuple(chain.from_iterable(rows[offset : offset + count]))
            )
            offset += count


def open_database(path: Path | str) -> sqlite3.Connection:
    """Opens or creates the database (or ":memory:") in autocommit mode, so transactions are explicit.

    Any thread may use the connection, one at a time. Raises NotWritten for a full disk or another transient error, and
    MemberFault, which stops the Raft member, if the file is unusable.
    """
    try:
        if path == ":memory:":
            return _connect(path)
        durable.make_folder(Path(path).parent, 0o700)
        try:
            database = _connect(path)
        except sqlite3.Error:
            if not is_full(Path(path).parent):
                raise
            database = _connect(path)  # the disk may have filled up since the locking mode was chosen
    except (sqlite3.Error, OSError, UnicodeDecodeError) as error:  # SQLite's message may quote a damaged schema
        # SQLite has many errors for a full disk (FULL, IOERR_SHMSIZE, CANTOPEN), and each can mean something else too.
        if path != ":memory:" and is_full(Path(path).parent):
            raise DiskFull(NO_ROOM) from error
        if (transient_fault := as_transient_fault(error)) is not None:
            raise transient_fault from error
        raise fault_of(error, f"the cluster's state in {path} cannot be opened") from error
    Path(path).chmod(0o600)
    return database


def choose_locking_mode(database: sqlite3.Connection, path: Path) -> None:
    """Selects exclusive locking if the disk is full. Call it before the first use of a file in WAL mode.

    With exclusive locking SQLite needs no shared-memory file, but no other program can read the open database. SQLite
    maps the shared-memory file after writing only one byte per 4 KiB. If blocks are smaller or copied on write, the
    rest of it cannot be allocated on a full disk, and the process dies of SIGBUS.
    """
    if is_full(path.parent):
        database.execute("pragma locking_mode=exclusive")


def _connect(path: Path | str) -> sqlite3.Connection:
    if path != ":memory:":
        restore_wal(Path(path))
        _drop_page_cache(Path(path))
        check_wal(Path(path))
    database = sqlite3.connect(path, isolation_level=None, check_same_thread=False, timeout=BUSY_SECONDS_MAX)
    try:
        if path == ":memory:":
            database.execute("pragma locking_mode=exclusive")
        else:
            choose_locking_mode(database, Path(path))
            database.execute("pragma journal_mode=wal")
        database.execute("pragma synchronous=full")
        database.execute("pragma cell_size_check=on")
        database.execute("pragma temp_store=memory")  # a large statement would need a file for its journal
        database.execute(f"pragma wal_autocheckpoint={WAL_PAGES}")
        database.execute(f"pragma cache_size=-{CACHE_KIB}")
        (version,) = database.execute("pragma user_version").fetchone()
        if version not in (0, FORMAT):
            raise MemberFault(f"{path} has format {version}, this software knows {FORMAT}: start the newer software")
        database.executescript("begin immediate;" + _TABLES + _object_tables() + "commit;")
        database.execute(f"pragma user_version={FORMAT}")
    except BaseException:
        database.close()
        raise
    return database


def is_corrupt(error: Exception) -> bool:
    return getattr(error, "sqlite_errorcode", 0) & 0xFF in (sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB)


def fault_of(error: Exception, context: str) -> MemberFault:
    """Converts a read error to a fault, which is StateDamaged if the file's content is to blame.

    A changed name in the schema gives SQLITE_ERROR, and a value that cannot be decoded gives an error without a code.
    """
    code = getattr(error, "sqlite_errorcode", sqlite3.SQLITE_ERROR) & 0xFF
    is_damaged = is_corrupt(error) or (code == sqlite3.SQLITE_ERROR and not isinstance(error, OSError))
    return (StateDamaged if is_damaged else MemberFault)(f"{context}: {error}")


def as_transient_fault(error: Exception) -> NotWritten | None:
    """Converts a transient error to NotWritten. Returns None if retrying would not help."""
    code = getattr(error, "sqlite_errorcode", 0) & 0xFF  # the primary result code
    if code == sqlite3.SQLITE_FULL or getattr(error, "sqlite_errorcode", 0) == sqlite3.SQLITE_IOERR_SHMSIZE:
        return DiskFull(NO_ROOM)
    if code in _BUSY:
        return DatabaseBusy("another program holds the cluster's state locked: end it, or open the file with -readonly")
    if code == sqlite3.SQLITE_NOMEM or (isinstance(error, OSError) and error.errno in _TRANSIENT_ERRORS):
        return NotWritten(f"the cluster's state cannot be opened just now: {error}")
    return None


def _drop_page_cache(path: Path) -> None:
    """Evicts the files from the page cache.

    After a failed write the cache may hold data that the disk lacks, and the kernel reports that only once.
    """
    for file in (path, path.with_name(path.name + WAL_SUFFIX)):
        try:
            descriptor = os.open(file, os.O_RDWR | os.O_CLOEXEC)
        except FileNotFoundError:
            continue
        try:
            os.fsync(descriptor)
            os.posix_fadvise(descriptor, 0, 0, os.POSIX_FADV_DONTNEED)
        finally:
            os.close(descriptor)


def _object_tables() -> str:
    return "".join(_OBJECT_TABLE.format(table=kind.table) for kind in KINDS)
