"""Writes and reads backups of the store. The format is in proto/formats/backup_file.py."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import BinaryIO

from proto.backup_pb2 import BackupHeader
from proto.formats.backup_file import FILES_FORMAT, FORMAT, BackupBroken, BackupWriter, read_header, read_stream
from raft.features import LevelUnknown
from raft.schema import KINDS
from raft.snapshot import Outgoing, Snapshot, read_records, take
from raft.store import Store

CHUNK_BYTES = 256 * 1024

Files = Callable[[], Iterable[tuple[str, bytes]]]  # yields (file name, chunk) for further files to include


def backup_of(
    store: Store, header: BackupHeader, term: int = 0, files: Files | None = None, sealing_key: bytes = b""
) -> Iterator[bytes]:
    """Yields a backup of `store` in chunks, some of them empty.

    The state is captured when iteration starts. Stored objects are immutable, so the store may change meanwhile. Sets
    the format, revision and tables of `header`. `term` is the newest known Raft term. A chunk takes a few
    milliseconds of CPU. `files` is called after the state has been written. With a `sealing_key`, which is derived from
    the user's passphrase, the backup gets an HMAC.
    """
    snapshot = take(store, store.revision, term, ())
    header.revision = snapshot.revision
    header.format = FILES_FORMAT if files is not None else FORMAT
    for kind in KINDS:
        header.tables[kind.table] = kind.message.DESCRIPTOR.full_name
    writer = BackupWriter(sealing_key)
    yield writer.begin(header)
    snapshot_stream = Outgoing(snapshot, CHUNK_BYTES)
    yield writer.add(snapshot_stream.chunk.data)
    while not snapshot_stream.chunk.sha256:
        has_advanced = snapshot_stream.advance(snapshot_stream.chunk.offset_bytes + len(snapshot_stream.chunk.data))
        assert has_advanced
        yield writer.add(snapshot_stream.chunk.data)
    yield writer.finish()
    if files is not None:
        for name, chunk in files():
            yield writer.files(name, chunk)
    yield writer.end()


def read_backup(file: BinaryIO) -> tuple[BackupHeader, Snapshot]:
    """Returns a backup's header and state. Raises BackupBroken if it is incomplete, damaged or too new."""
    header = read_header(file)
    file.seek(0)
    try:
        snapshot = read_records(read_stream(file))
    except BackupBroken:
        raise
    except LevelUnknown as error:
        raise BackupBroken(f"it is of a newer Fairway ({header.fairway_version}): {error}") from error
    except ValueError as error:
        raise BackupBroken(f"the state in it is not complete: {error}") from error
    if snapshot.revision != header.revision:
        raise BackupBroken("its header is of another revision than its state")
    return header, snapshot
