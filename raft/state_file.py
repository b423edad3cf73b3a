"""Persists the store's tables, for restarts and for inspection with sqlite3.

The tables lag the log by up to a second. Changes accumulate here and are written in one of the SQLite transactions that
write the log, always as of one applied index. The `text` column has the object as JSON, and is null until the member
has idle time to fill it.

The "remembered requests" are the results of recent requests, which are kept to detect retries.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable
from dataclasses import dataclass
from itertools import islice
from typing import Any

from google.protobuf import json_format
from google.protobuf.message import DecodeError, Message

from proto import raft_pb2
from proto.objects_pb2 import Cluster
from proto.rules.levels import FEATURE_LEVEL
from proto.store_pb2 import TransactionResult
from raft.database import checksum, fault_of, insert_rows, object_checksum, request_checksum
from raft.entry import membership_message, peers_of
from raft.errors import StateDamaged
from raft.features import require
from raft.schema import KINDS, Kind, kind_of_table, meta_of
from raft.settings import Peer
from raft.store import REQUESTS_REMEMBERED_MAX, Store
from raft.table import Table
from raft.watch import Change

TEXTS_STEP_MAX = 16  # objects turned into JSON at a time, about 5 ms
_Row = tuple[str, str, int, bytes, int]  # id, name, version, object, checksum


@dataclass(frozen=True)
class Applied:
    """Identifies the last entry that the stored tables include, and the voters at that entry."""

    index: int = 1
    term: int = 0
    membership: tuple[Peer, ...] = ()


class StateFile:
    """Writes the store's changes to SQLite inside the caller's transactions."""

    def __init__(self, database: sqlite3.Connection, feature_level: int = FEATURE_LEVEL) -> None:
        """Takes the highest `feature_level` that this build supports."""
        self._database = database
        self._feature_level = feature_level
        self._dirty: dict[tuple[str, str], _Row | None] = {}
        self._requests: list[tuple[str, TransactionResult]] = []
        self._last_request_position = 0
        self._without_text: dict[tuple[str, str], None] = {}
        self._membership_dirty = False

    # ---- start --------------------------------------------------------------------------------

    def load(self, store: Store) -> Applied:
        """Loads the store. Raises MemberFault if a row is damaged or the cluster's feature level is too high."""
        try:
            row = self._database.execute(
                "select applied_index, applied_term, revision, membership, crc from store_state"
            ).fetchone()
            if row is None:
                return Applied()
            index, term, revision, membership, crc = row
            if crc != checksum(index, term, revision, membership):
                raise StateDamaged("the stored state's position is damaged")
            store.take_over([self._read_table(kind) for kind in KINDS], self._read_requests(), revision)
            return Applied(index, term, peers_of(raft_pb2.RaftMembership.FromString(membership)))
        except (sqlite3.Error, DecodeError, TypeError) as error:
            raise fault_of(error, "the stored state cannot be read") from error

    def _read_table(self, kind: Kind) -> Table[Any]:
        table: Table[Any] = Table(kind)
        parse = kind.message.FromString
        without_text = self._without_text
        for identifier, content, crc, has_text in self._database.execute(
            f"select id, object, crc, text is not null from {kind.table}"  # noqa: S608 - our own names
        ):
            if crc != object_checksum(identifier, content):
                raise StateDamaged(f"{kind.table}/{identifier} is damaged on disk")
            stored = parse(content)
            table.replace(identifier, stored, content)
            if isinstance(stored, Cluster):  # read first, so this check precedes errors in newer tables
                require(self._feature_level, stored.feature_level)
            if not has_text:
                without_text[kind.table, identifier] = None
        return table

    def _read_requests(self) -> Iterable[tuple[str, TransactionResult]]:
        for position, request_id, result, crc in self._database.execute(
            "select position, request_id, result, crc from requests order by position"
        ):
            if crc != checksum(position, request_id, result):
                raise StateDamaged("the remembered requests are damaged on disk")
            self._last_request_position = position
            yield request_id, TransactionResult.FromString(result)

    # ---- pending changes ----------------------------------------------------------------------

    @property
    def dirty_count(self) -> int:
        """Returns the number of objects and requests that the file lacks."""
        return len(self._dirty) + len(self._requests) + self._membership_dirty

    @property
    def text_missing(self) -> bool:
        """Returns whether rows still lack their JSON."""
        return bool(self._without_text)

    def note(self, request_id: str, result: TransactionResult, changes: Iterable[Change]) -> None:
        """Records that one transaction was applied."""
        if request_id:
            self._requests.append((request_id, result))
        for change in changes:
            self._dirty[change.table, change.id] = (
                None if change.after is None else _row(change.id, change.after, change.content)
            )

    def note_membership(self) -> None:
        """Records that a change of the membership was applied."""
        self._membership_dirty = True

    # ---- writing ------------------------------------------------------------------------------

    def flush(self, applied: Applied, revision: int) -> None:
        """Writes all recorded changes, as of `applied`. The caller has begun the transaction."""
        rows_by_table: dict[str, list[_Row]] = {}
        for (table, identifier), row in self._dirty.items():
            if row is None:
                self._database.execute(f"delete from {table} where id = ?", (identifier,))  # noqa: S608 - our own names
            else:
                rows_by_table.setdefault(table, []).append(row)
        for table, rows in rows_by_table.items():
            insert_rows(self._database, f"insert or replace into {table} values", "(?, ?, ?, ?, ?, null)", rows)
        self._write_requests(self._requests[-REQUESTS_REMEMBERED_MAX:])
        self._database.execute(
            "delete from requests where position <= ?", (self._last_request_position - REQUESTS_REMEMBERED_MAX,)
        )
        self._write_applied_state(applied, revision)

    def flushed(self) -> None:
        """Records that the transaction of `flush` or `replace` is durable."""
        for key, stored in self._dirty.items():
            if stored is None:
                self._without_text.pop(key, None)
            else:
                self._without_text[key] = None
        self._dirty.clear()
        self._requests.clear()
        self._membership_dirty = False

    def replace(self, store: Store, applied: Applied) -> None:
        """Writes the whole store in place of all rows. The caller has begun the transaction."""
        for kind in KINDS:
            self._database.execute(f"delete from {kind.table}")  # noqa: S608 - our own names
        self._database.execute("delete from requests")
        self._without_text.clear()
        self._requests.clear()
        self._dirty = {
            (table, meta_of(stored).id): _row(meta_of(stored).id, stored) for table, stored in store.objects()
        }
        self._write_requests(store.requests())
        self.flush(applied, store.revision)

    def write_texts(self) -> None:
        """Fills in the JSON of a few rows. The caller has begun the transaction."""
        for table, identifier in list(islice(self._without_text, TEXTS_STEP_MAX)):
            row = self._database.execute(
                f"select object from {table} where id = ?",  # noqa: S608 - our own names
                (identifier,),
            ).fetchone()
            kind = kind_of_table(table)
            if row is not None and kind is not None:
                stored = kind.message()
                stored.ParseFromString(row[0])
                text = json_format.MessageToJson(stored, preserving_proto_field_name=True, indent=None)
                self._database.execute(
                    f"update {table} set text = ? where id = ?",  # noqa: S608 - our own names
                    (text, identifier),
                )
            del self._without_text[table, identifier]

    def _write_requests(self, requests: Iterable[tuple[str, TransactionResult]]) -> None:
        rows: list[tuple[int, str, bytes, int]] = []
        for request_id, result in requests:
            self._last_request_position += 1
            content = result.SerializeToString()
            rows.append(
                (
                    self._last_request_position,
                    request_id,
                    content,
                    request_checksum(self._last_request_position, request_id, content),
                )
            )
        insert_rows(self._database, "insert into requests values", "(?, ?, ?, ?)", rows)

    def _write_applied_state(self, applied: Applied, revision: int) -> None:
        membership = membership_message(applied.membership).SerializeToString(deterministic=True)
        self._database.execute(
            "insert or replace into store_state values (1, ?, ?, ?, ?, ?)",
            (
                applied.index,
                applied.term,
                revision,
                membership,
                checksum(applied.index, applied.term, revision, membership),
            ),
        )


def _row(identifier: str, stored: Message, content: bytes = b"") -> _Row:
    content = content or stored.SerializeToString()
    meta = meta_of(stored)
    return identifier, meta.name, meta.version, content, object_checksum(identifier, content)
