"""Encodes and decodes snapshots: the whole store as a checksummed stream of protobuf records, sent in chunks.

The stream has a header, the objects, the results of recent requests (kept to detect retries) and a trailer with the
record count. Each record has a four-byte, big-endian length prefix. Stored objects are immutable, so the sender needs
neither a copy of the state nor a fork. It serialises each chunk on request.
"""

from __future__ import annotations

import hashlib
import struct
from collections.abc import Iterator
from dataclasses import dataclass, field

from google.protobuf.message import DecodeError, Message

from proto import raft_pb2
from proto.raft_pb2 import RaftSnapshotRecord
from proto.rules.levels import FEATURE_LEVEL
from proto.store_pb2 import TransactionResult
from raft.cluster_level import feature_level_of
from raft.entry import membership_message, peers_of
from raft.features import level, require
from raft.schema import kind_of_table
from raft.settings import Peer
from raft.store import Store
from raft.table import Listing

FORMAT = 1
_LENGTH = struct.Struct(">I")


@dataclass(frozen=True)
class Snapshot:
    """Holds the state after the entry `index` of `term`."""

    index: int
    term: int
    revision: int
    membership: tuple[Peer, ...]
    objects: list[tuple[str, Message]] | Listing = field(default_factory=list)
    requests: list[tuple[str, TransactionResult]] = field(default_factory=list)
    feature_level: int = 1  # the version of the cluster's stored data and commands (raft/features.py)


@dataclass(frozen=True)
class Chunk:
    """Holds one chunk. Only the last has `sha256`, which covers the whole stream."""

    offset_bytes: int
    data: bytes
    sha256: bytes


def take(store: Store, index: int, term: int, membership: tuple[Peer, ...]) -> Snapshot:
    stored_objects = store.objects()
    requests = store.requests()
    return Snapshot(index, term, store.revision, membership, stored_objects, requests, feature_level_of(store))


class Outgoing:
    """Streams a snapshot to one member, holding one chunk at a time."""

    def __init__(self, snapshot: Snapshot, chunk_bytes: int) -> None:
        self.index = snapshot.index
        self.term = snapshot.term
        self._chunks = _chunks(snapshot, chunk_bytes)
        self.chunk = next(self._chunks)

    def advance(self, offset_bytes: int) -> bool:
        """Moves to the next chunk if it begins at `offset_bytes`, and returns whether it did."""
        if self.chunk.sha256 or offset_bytes != self.chunk.offset_bytes + len(self.chunk.data):
            return False
        self.chunk = next(self._chunks)
        return True


class Incoming:
    """Assembles a snapshot from incoming chunks."""

    def __init__(
        self, index: int, term: int, bytes_max: int, in_order: bool = True, feature_level: int = FEATURE_LEVEL
    ) -> None:
        self.index = index
        self.term = term
        self._feature_level = feature_level
        self._in_order = in_order
        self._content = bytearray()
        self._bytes_max = bytes_max

    @property
    def offset_bytes(self) -> int:
        """Returns the offset of the next expected chunk."""
        return len(self._content)

    def add(self, chunk: Chunk) -> bool:
        """Accepts the next chunk or a new first one, and returns whether it did. Raises ValueError beyond the limit."""
        if chunk.offset_bytes == 0:
            self._content.clear()
        if chunk.offset_bytes != len(self._content) and self._in_order:
            return False
        if len(self._content) + len(chunk.data) > self._bytes_max:
            raise ValueError(f"longer than {self._bytes_max} bytes (raft.snapshot_bytes_max)")
        self._content += chunk.data
        return True

    def finish(self, sha256: bytes) -> Snapshot:
        """Returns the snapshot. Raises ValueError if it is invalid, and LevelUnknown if it is too new."""
        if hashlib.sha256(self._content).digest() != sha256:
            raise ValueError("its checksum differs")
        snapshot = decode(bytes(self._content), self._feature_level)
        if (snapshot.index, snapshot.term) != (self.index, self.term):
            raise ValueError("it is of another entry than announced")
        return snapshot


def decode(content: bytes, feature_level: int = FEATURE_LEVEL) -> Snapshot:
    """Parses a whole stream. Raises ValueError if it is invalid, and LevelUnknown if it is too new."""
    return read_records(_records(content), feature_level)


def read_records(records: Iterator[RaftSnapshotRecord], feature_level: int = FEATURE_LEVEL) -> Snapshot:
    """Builds a snapshot from records. Raises ValueError if they are invalid, and LevelUnknown if they are too new."""
    header = next(records, RaftSnapshotRecord()).header
    if header.format != FORMAT:
        raise ValueError(f"format {header.format}, this software knows {FORMAT}")
    require(feature_level, header.feature_level)
    members = peers_of(header.membership)
    cluster_level = level(header.feature_level)
    snapshot = Snapshot(header.index, header.term, header.revision, members, feature_level=cluster_level)
    count = 1
    for record in records:
        count += 1
        record_type = record.WhichOneof("record")
        if record_type == "object":
            assert isinstance(snapshot.objects, list)
            snapshot.objects.append((record.object.table, _object(record.object)))
        elif record_type == "request":
            snapshot.requests.append((record.request.request_id, record.request.result))
        elif record_type == "end" and record.end.record_count == count and next(records, None) is None:
            return snapshot
        else:
            raise ValueError(f"record {count} is out of place")
    raise ValueError("it ends early")


def _object(record: raft_pb2.RaftSnapshotObject) -> Message:
    kind = kind_of_table(record.table)
    if kind is None:
        raise ValueError(f"unknown table {record.table!r}")
    stored = kind.message()
    try:
        stored.ParseFromString(record.object)
    except DecodeError as error:
        raise ValueError(f"an object of {record.table} cannot be read") from error
    return stored


def _records(content: bytes) -> Iterator[RaftSnapshotRecord]:
    position = 0
    while position < len(content):
        if position + _LENGTH.size > len(content):
            raise ValueError("it ends within a length")
        (length,) = _LENGTH.unpack_from(content, position)
        position += _LENGTH.size
        if position + length > len(content):
            raise ValueError("it ends within a record")
        try:
            yield RaftSnapshotRecord.FromString(content[position : position + length])
        except DecodeError as error:
            raise ValueError(f"a record cannot be read: {error}") from error
        position += length


def _encoded(snapshot: Snapshot) -> Iterator[bytes]:
    yield RaftSnapshotRecord(
        header=raft_pb2.RaftSnapshotHeader(
            format=FORMAT,
            index=snapshot.index,
            term=snapshot.term,
            revision=snapshot.revision,
            membership=membership_message(snapshot.membership),
            feature_level=snapshot.feature_level,
        )
    ).SerializeToString()
    for table, stored in snapshot.objects:
        record = raft_pb2.RaftSnapshotObject(table=table, object=stored.SerializeToString())
        yield RaftSnapshotRecord(object=record).SerializeToString()
    for request_id, result in snapshot.requests:
        request = raft_pb2.RaftSnapshotRequest(request_id=request_id, result=result)
        yield RaftSnapshotRecord(request=request).SerializeToString()
    end = raft_pb2.RaftSnapshotEnd(record_count=len(snapshot.objects) + len(snapshot.requests) + 2)
    yield RaftSnapshotRecord(end=end).SerializeToString()


def _chunks(snapshot: Snapshot, chunk_bytes: int) -> Iterator[Chunk]:
    digest = hashlib.sha256()
    offset = 0
    buffer = bytearray()
    for record in _encoded(snapshot):
        buffer += _LENGTH.pack(len(record)) + record
        while len(buffer) > chunk_bytes:
            data = bytes(buffer[:chunk_bytes])
            del buffer[:chunk_bytes]
            digest.update(data)
            yield Chunk(offset, data, b"")
            offset += len(data)
    digest.update(buffer)
    yield Chunk(offset, bytes(buffer), digest.digest())
