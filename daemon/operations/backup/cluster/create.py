"""Streams a backup of this host's store: the header, the encrypted cluster key, and the data in chunks.

The cluster key encrypts the secrets in the store. Project files, which services mount from beside their Compose file,
are included too.
"""

from __future__ import annotations

import functools
from collections.abc import AsyncGenerator
from pathlib import Path

import trio

from daemon.node.errors import Kind, Refused
from daemon.node.host.description import fairway_version
from daemon.node.identity.authority import cluster_of
from daemon.node.identity.identity import Identity
from daemon.node.identity.key_wrapping import cluster_key_for
from daemon.operations.backup.cluster.project_files import FileArchives, pieces_of, referenced_project_files
from proto.backup_pb2 import BackupHeader, BackupSeal
from proto.formats.passphrase import KEY_BYTES, sealed
from raft.backup import backup_of
from raft.member import Member


async def backup_pieces(
    member: Member, identity: Identity, archives: FileArchives, seal: BackupSeal, key: bytes, now_unix_ms: int
) -> AsyncGenerator[bytes, None]:
    """Yields a backup of `member.store` as it is now, in chunks. `key` encrypts the cluster key. Raises Refused.

    The chunks are made in another thread, because compression would block the daemon.
    """
    if identity.cluster_key is None:
        raise Refused("this host has no cluster key, so it can make no backup: only voters can", Kind.NOT_POSSIBLE)
    if len(key) != KEY_BYTES:
        raise Refused(f"the key that seals the cluster key has {len(key)} bytes, it must have {KEY_BYTES}")
    cluster = cluster_of(member.store)
    header = BackupHeader(
        cluster_id=cluster.meta.id,
        cluster_name=cluster.meta.name,
        created_unix_ms=now_unix_ms,
        fairway_version=fairway_version(),
        node_id=identity.node_id,
        seal=sealed(seal, key, cluster_key_for(member.store, identity), cluster.meta.id, authenticates=True),
    )
    # Producing the first chunk lists the store's objects, so it must happen in this thread. Later chunks only read
    # those objects, which are immutable.
    project_files = referenced_project_files(member.store)
    paths = dict[str, Path]()
    files = functools.partial(pieces_of, paths) if project_files else None
    pieces = backup_of(member.store, header, member.status().term, files, key)
    yield next(pieces)
    async with archives.written(project_files) as archive_paths:
        paths.update(archive_paths)
        while (piece := await trio.to_thread.run_sync(next, pieces, None)) is not None:
            if piece:
                yield piece
