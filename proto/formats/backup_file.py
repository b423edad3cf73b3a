"""Writes, reads and verifies backup files.

    "fairway backup\\n"                            15 bytes
    length (4 bytes, big-endian), BackupRecord     header; pieces of data; pieces of files; end

The data pieces form one zlib stream (RFC 1950). It inflates to a snapshot stream: length-prefixed RaftSnapshotRecord
messages. The end record holds the SHA-256 of all bytes before it, so truncation, a flipped bit or a swapped piece is
detected before the file is used.

The optional "files" records hold archives of project files: the files that apps mount from their Compose project's
folder, which the cluster stores as images. `sealing_key` is the key derived from the backup's passphrase.
"""

from __future__ import annotations

import hashlib
import hmac
import struct
import zlib
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from typing import BinaryIO

from google.protobuf import descriptor_pool, message_factory
from google.protobuf.message import DecodeError, Message

from proto import objects_pb2 as _objects  # noqa: F401 - its messages must be in the descriptor pool
from proto.backup_pb2 import BackupEnd, BackupFiles, BackupHeader, BackupRecord
from proto.formats import passphrase
from proto.raft_pb2 import RaftSnapshotHeader, RaftSnapshotRecord

MAGIC = b"fairway backup\n"
FORMAT = 1
FILES_FORMAT = 2  # the format in which project files follow the snapshot stream
RECORD_BYTES_MAX = 16 << 20
DATA_BYTES_MAX = 4 << 30  # the largest uncompressed snapshot stream
COMPRESSION_LEVEL = 6
_LENGTH = struct.Struct(">I")


class BackupBroken(ValueError):
    """Reports that a file is not a backup, is damaged, or has a newer format."""


class BackupWriter:
    """Produces the bytes of a backup file.

    Call `begin`, `add` for each piece of the snapshot stream, `finish`, `files` for each piece of a file archive, and
    then `end`.
    """

    def __init__(self, sealing_key: bytes = b"") -> None:
        """Starts a backup. With `sealing_key` it gets an HMAC, which cannot be forged without the passphrase."""
        self._sealing_key = sealing_key
        self._digest = hashlib.sha256()
        self._compress = zlib.compressobj(COMPRESSION_LEVEL)
        self._data_bytes = 0

    def begin(self, header: BackupHeader) -> bytes:
        """Returns the magic string and the header record."""
        self._digest.update(MAGIC)
        return MAGIC + self._record(BackupRecord(header=header))

    def add(self, piece: bytes) -> bytes:
        """Compresses a piece of the stream. The result is often empty, because the compressor buffers its input."""
        self._data_bytes += len(piece)
        return self._data(self._compress.compress(piece))

    def finish(self) -> bytes:
        """Flushes the compressor, and returns the last data record."""
        return self._data(self._compress.flush())

    def files(self, name: str, piece: bytes) -> bytes:
        """Returns the record for a piece of an archive.

        Only the first piece has a `name`: that of the archived image.
        """
        return self._record(BackupRecord(files=BackupFiles(name=name, data=piece)))

    def end(self) -> bytes:
        """Returns the end record, with the checksum and the optional HMAC."""
        end_record = BackupEnd(data_bytes=self._data_bytes, sha256=self._digest.digest())
        if self._sealing_key:
            end_record.hmac_sha256 = passphrase.authentication(self._sealing_key, end_record.sha256)
        return self._record(BackupRecord(end=end_record))

    def _data(self, compressed: bytes) -> bytes:
        return self._record(BackupRecord(data=compressed)) if compressed else b""

    def _record(self, record: BackupRecord) -> bytes:
        content = record.SerializeToString()
        framed = _LENGTH.pack(len(content)) + content
        self._digest.update(framed)
        return framed


@dataclass
class BackupContents:
    """Summarizes the contents of a complete, undamaged backup."""

    header: BackupHeader
    snapshot: RaftSnapshotHeader = field(default_factory=RaftSnapshotHeader)
    counts: dict[str, int] = field(default_factory=dict)  # number of objects, by table
    data_bytes: int = 0
    files: list[str] = field(default_factory=list)  # image names of project files


def read_files(file: BinaryIO) -> Iterator[BackupFiles]:
    """Yields the pieces of all archives in the backup. Raises BackupBroken."""
    for record, _ in _records(file, hashlib.sha256()):
        if record.WhichOneof("record") == "files":
            yield record.files


def check_author(file: BinaryIO, header: BackupHeader, sealing_key: bytes) -> None:
    """Raises BackupBroken if somebody without the passphrase has changed the file.

    Backups from earlier versions have no HMAC, and always pass.
    """
    if not passphrase.authenticates(header.seal):
        return
    file.seek(0)
    end = BackupEnd()
    digest_before = b""
    for record, preceding_digest in _records(file, hashlib.sha256()):
        end = record.end
        digest_before = preceding_digest
    if not hmac.compare_digest(end.hmac_sha256, passphrase.authentication(sealing_key, digest_before)):
        raise BackupBroken("somebody who does not know its passphrase has changed it")


def read_header(file: BinaryIO) -> BackupHeader:
    """Reads the header at the start of `file`. Raises BackupBroken."""
    return _header(_records(file, hashlib.sha256()))


def read_stream(file: BinaryIO) -> Iterator[RaftSnapshotRecord]:
    """Yields the snapshot's records in order. Raises BackupBroken, possibly only after the last record."""
    digest = hashlib.sha256()
    records = _records(file, digest)
    _header(records)
    yield from _snapshot_records(_inflated(records, file, digest))


def verify(file: BinaryIO) -> BackupContents:
    """Parses the whole file and every object in it. Raises BackupBroken if anything has changed."""
    contents = BackupContents(read_header(file))
    classes = {table: _message_class(table, name) for table, name in contents.header.tables.items()}
    file.seek(0)
    has_end_record = False
    for count, record in enumerate(read_stream(file), 1):
        contents.data_bytes += record.ByteSize() + _LENGTH.size
        record_kind = record.WhichOneof("record")
        if (record_kind == "header") != (count == 1) or has_end_record:
            raise BackupBroken(f"record {count} of the state is out of place")
        if record_kind == "header":
            contents.snapshot = record.header
        elif record_kind == "object":
            table = record.object.table
            if table not in classes:
                raise BackupBroken(f"record {count} of the state is of a table {table!r} that the header does not name")
            _parse(classes[table], record.object.object, f"an object of {table}")
            contents.counts[table] = contents.counts.get(table, 0) + 1
        elif record_kind == "end":
            has_end_record = True
            if record.end.record_count != count:
                raise BackupBroken(f"the state has {count} records, its end says {record.end.record_count}")
    if not has_end_record:
        raise BackupBroken("the state in it ends early")
    file.seek(0)
    contents.files.extend(piece.name for piece in read_files(file) if piece.name)
    if contents.snapshot.revision != contents.header.revision:
        raise BackupBroken("its header is of another revision than its state")
    return contents


def _message_class(table: str, name: str) -> type[Message]:
    try:
        descriptor = descriptor_pool.Default().FindMessageTypeByName(name)
    except KeyError:
        raise BackupBroken(
            f"it holds {table} as {name}, which this version does not know: use the newer software"
        ) from None
    return message_factory.GetMessageClass(descriptor)


def _parse(kind: type[Message], content: bytes, description: str) -> None:
    try:
        kind.FromString(content)
    except DecodeError as error:
        raise BackupBroken(f"{description} cannot be read") from error


def _header(records: Iterator[tuple[BackupRecord, bytes]]) -> BackupHeader:
    first, _ = next(records, (BackupRecord(), b""))
    if first.WhichOneof("record") != "header":
        raise BackupBroken("it does not begin with a header")
    if first.header.format not in (FORMAT, FILES_FORMAT):
        raise BackupBroken(
            f"it has format {first.header.format}, written by Fairway {first.header.fairway_version}; "
            f"this version reads format {FILES_FORMAT}: use the newer software"
        )
    return first.header


def _records(file: BinaryIO, digest: hashlib._Hash) -> Iterator[tuple[BackupRecord, bytes]]:
    """Yields each record with the digest of all bytes before it."""
    magic = file.read(len(MAGIC))
    if magic != MAGIC:
        raise BackupBroken("this is no backup of Fairway" if magic else "it is empty")
    digest.update(magic)
    while True:
        prefix = file.read(_LENGTH.size)
        if not prefix:
            return
        length = _LENGTH.unpack(prefix)[0] if len(prefix) == _LENGTH.size else 0
        if not 0 < length <= RECORD_BYTES_MAX:
            raise BackupBroken("a record's length is damaged")
        content = file.read(length)
        if len(content) < length:
            raise BackupBroken("it ends within a record: it was cut off")
        try:
            record = BackupRecord.FromString(content)
        except DecodeError as error:
            raise BackupBroken("a record cannot be read: bytes of it have changed") from error
        preceding_digest = digest.digest()
        digest.update(prefix + content)
        yield record, preceding_digest


def _inflated(records: Iterator[tuple[BackupRecord, bytes]], file: BinaryIO, digest: hashlib._Hash) -> Iterator[bytes]:
    inflate = zlib.decompressobj()
    total = 0
    for record, digest_before in records:
        record_kind = record.WhichOneof("record")
        if record_kind == "data":
            try:
                piece = inflate.decompress(record.data, RECORD_BYTES_MAX)
                while piece:
                    total += len(piece)
                    if total > DATA_BYTES_MAX:
                        raise BackupBroken(f"its state is larger than {DATA_BYTES_MAX} bytes")
                    yield piece
                    piece = inflate.decompress(inflate.unconsumed_tail, RECORD_BYTES_MAX)
            except zlib.error as error:
                raise BackupBroken("its data cannot be inflated: bytes of it have changed") from error
        elif record_kind == "end":
            if record.end.sha256 != digest_before:
                raise BackupBroken("its checksum differs: bytes of it have changed")
            if record.end.data_bytes != total or not inflate.eof:
                raise BackupBroken("it holds less than was written")
            if file.read(1):
                raise BackupBroken("something follows its end")
            return
        elif record_kind != "files" or not inflate.eof:
            raise BackupBroken("a record is out of place")
    raise BackupBroken("it has no end: it was cut off")


def _snapshot_records(pieces: Iterable[bytes]) -> Iterator[RaftSnapshotRecord]:
    buffer = bytearray()
    for piece in pieces:
        buffer += piece
        position = 0
        while len(buffer) - position >= _LENGTH.size:
            (length,) = _LENGTH.unpack_from(buffer, position)
            if length > RECORD_BYTES_MAX:
                raise BackupBroken("a record of the state is too long")
            if len(buffer) - position < _LENGTH.size + length:
                break
            content = bytes(buffer[position + _LENGTH.size : position + _LENGTH.size + length])
            position += _LENGTH.size + length
            try:
                yield RaftSnapshotRecord.FromString(content)
            except DecodeError as error:
                raise BackupBroken("a record of the state cannot be read") from error
        del buffer[:position]
    if buffer:
        raise BackupBroken("the state in it ends within a record")
