"""Simulates a member's disk as a SQLite database that can fail at any statement.

The database is real and in memory. A power cut leaves exactly the committed data, because SQLite's transactions are
atomic (file_disk.py tests that with torn files). If a cut or an error hits the commit itself, the field `kept` decides
whether the transaction survives.
"""

from __future__ import annotations

import functools
import random
import sqlite3
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, cast

from raft.database import open_database
from raft.entry import membership_command
from raft.journal import Journal
from raft.settings import Peer

FIRST_TERM = 1
# For each table, a column that its checksum covers.
CHECKSUMMED_COLUMNS = {
    "raft_log": "command",
    "raft_state": "voted_for",
    "store_state": "membership",
    "requests": "result",
    "tenants": "object",
}


class PowerCut(Exception):
    """Signals a power cut in the middle of a write."""


@dataclass
class Disk:
    """Wraps a SQLite connection, and injects the faults that its fields request."""

    content: bytes
    full: bool = False
    error_next: bool = False  # the next commit fails
    cut_in_statements: int = 0  # statements until the power is cut; 0: never
    kept: bool = False  # whether a commit that a fault interrupts still reaches the disk
    broken: bool = False  # an error was reported, so the member is allowed to stop
    writes: int = 0
    torn: int = 0  # the number of power cuts that left some sectors of a write old and some new
    cut_at: str = ""  # the statement at which the power was cut
    _connection: sqlite3.Connection = field(init=False)

    def __post_init__(self) -> None:
        self._connection = _in_memory(self.content)

    @property
    def database(self) -> sqlite3.Connection:
        """Returns this disk, typed as the SQLite connection that a driver expects."""
        return cast(sqlite3.Connection, self)

    def lose_power(self) -> None:
        """Discards uncommitted changes."""
        if self._connection.in_transaction:
            self._connection.execute("rollback")
        self.broken = self.error_next = False
        self.cut_in_statements = 0
        self.cut_at = ""

    def lose_all(self) -> None:
        """Replaces the disk with an empty one."""
        self._connection.close()
        self._connection = _in_memory(initial_database(0))
        self.lose_power()

    def close(self) -> None:
        self._connection.close()

    def log(self) -> dict[int, int]:
        """Returns the terms by index of the entries that a restart would find."""
        return dict(self._connection.execute("select log_index, term from raft_log"))

    def corrupted_copy(self, rng: random.Random, cut_off: bool) -> sqlite3.Connection | None:
        """Returns a copy with a corrupt row or, with `cut_off`, a truncated log. Returns None if it found no row."""
        copy = _in_memory(self._connection.serialize())
        commit_row = copy.execute("select commit_index from raft_state").fetchone()
        applied_row = copy.execute("select applied_index from store_state").fetchone()
        if commit_row is not None and cut_off:
            applied_index = applied_row[0] if applied_row is not None else 1
            if applied_index < commit_row[0]:
                copy.execute("delete from raft_log where log_index > ?", (rng.randrange(applied_index, commit_row[0]),))
                return copy
        table = rng.choice(sorted(CHECKSUMMED_COLUMNS))
        query = f"select rowid, crc from {table}" if table != "tenants" else "select id, crc from tenants"  # noqa: S608
        rows = copy.execute(query).fetchall()
        if not rows:
            copy.close()
            return None
        key, crc = rng.choice(rows)
        column = "id" if table == "tenants" else "rowid"
        if rng.random() < 0.5:
            copy.execute(f"update {table} set crc = ? where {column} = ?", (crc ^ 1 << rng.randrange(32), key))  # noqa: S608
        else:
            blob = CHECKSUMMED_COLUMNS[table]
            copy.execute(
                f"update {table} set {blob} = coalesce({blob}, 'x') || 'x' where {column} = ?"  # noqa: S608
                if table == "raft_state"
                else f"update {table} set {blob} = cast({blob} || x'00' as blob) where {column} = ?",  # noqa: S608
                (key,),
            )
        return copy

    # ---- the connection methods that a driver calls -------------------------------------------

    @property
    def in_transaction(self) -> bool:
        return self._connection.in_transaction

    def execute(self, sql: str, parameters: Sequence[Any] = ()) -> sqlite3.Cursor:
        self._before_statement(sql)
        return self._connection.execute(sql, parameters)

    def executemany(self, sql: str, parameters: Iterable[Sequence[Any]]) -> sqlite3.Cursor:
        self._before_statement(sql)
        return self._connection.executemany(sql, parameters)

    def _before_statement(self, sql: str) -> None:
        if sql.startswith("select"):
            return
        self.writes += sql == "commit"
        if self.cut_in_statements:
            self.cut_in_statements -= 1
            if self.cut_in_statements == 0:
                self.cut_at = sql.split(" ")[0] + (" that got to the disk" if sql == "commit" and self.kept else "")
                self._cut(sql)
                raise PowerCut
        if self.full and sql != "rollback":
            self.broken = True
            raise _error("database or disk is full", sqlite3.SQLITE_FULL)
        if self.error_next and sql == "commit":
            self.error_next = False
            self.broken = True
            self._connection.execute("commit" if self.kept else "rollback")
            raise _error("disk I/O error", sqlite3.SQLITE_IOERR_FSYNC)

    def _cut(self, sql: str) -> None:
        if sql == "commit" and self.kept:
            self._connection.execute(sql)


def _error(text: str, code: int) -> sqlite3.OperationalError:
    error = sqlite3.OperationalError(text)
    error.sqlite_errorcode = code
    return error


def _in_memory(content: bytes) -> sqlite3.Connection:
    connection = sqlite3.connect(":memory:", isolation_level=None)
    # Bytes 18 and 19 of the header: no write-ahead log, which a database in memory cannot have.
    connection.deserialize(content[:18] + b"\1\1" + content[20:])
    return connection


@functools.cache
def initial_database(voters: int, name: str = "a") -> bytes:
    """Returns the database of a member whose cluster has the voters "a", "b", ... With 0 voters it has no log."""
    database = open_database(":memory:")
    if voters:
        write_initial_log(database, voters, name)
    return database.serialize()


def write_initial_log(database: sqlite3.Connection, voters: int, name: str = "a") -> None:
    """Writes the log that all members of a new cluster share."""
    journal = Journal(database, new_log_id=lambda: ord(name))
    journal.setCurrentTerm(FIRST_TERM, None)
    journal.add(membership_command(peers("abcdefg"[:voters])), 2, FIRST_TERM)
    journal.setRaftCommitIndex(2)
    database.execute("begin")
    journal.flush()
    database.execute("commit")


def peers(names: Iterable[str]) -> tuple[Peer, ...]:
    """Returns the membership of a new cluster. The addresses are never dialled."""
    return tuple(Peer(name, "", 1, ord(name)) for name in names)


NOWHERE = Path("/nowhere")
