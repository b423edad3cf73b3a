"""Saves a host's view on disk, for a daemon that restarts and cannot reach a leader.

A host's "view" is its copy of the part of the cluster's state that the leader sends it. The saved view keeps DNS,
health checks and the network working; losing it matters only until the leader is reached. A small view is written as a
snapshot. A large one also gets a journal of later changes, which makes saving cheap, and a new snapshot once the
journal is as large as the snapshot. Older builds read only the snapshot. The environment variables of tasks are sealed
(encrypted) under a key of this host. That begins once the cluster's feature level, which rises when all hosts are
upgraded, rules out a downgrade to a build that cannot decrypt them.
"""

from __future__ import annotations

import logging
import os
import struct
import zlib
from collections.abc import Iterator
from pathlib import Path

import trio
from google.protobuf.message import DecodeError

from daemon.node.host.view import HostView
from daemon.node.identity.keys import PrivateKey, private_key_pem
from daemon.node.identity.sealing import derived_key
from daemon.node.identity.variable_sealing import NO_CIPHER, VariableCipher
from proto.host_pb2 import HostState
from proto.process import durable
from proto.rules.levels import RELEASES_LEVEL

logger = logging.getLogger(__name__)

SNAPSHOT_FILE, JOURNAL_FILE = FILES = ("host-state.pb", "host-state.journal")
SMALL_BYTES_MAX = 256 << 10
# Record header: the length, and a CRC-32 seeded with the snapshot's CRC, which ties the record to that snapshot.
_RECORD = struct.Struct(">II")


def view_cipher(host_key: PrivateKey) -> VariableCipher:
    """Returns the cipher for the variables in a host's saved view."""
    return VariableCipher(derived_key(private_key_pem(host_key), "fairway/view"))


class SavedView:
    def __init__(self, folder: Path, cipher: VariableCipher = NO_CIPHER) -> None:
        self._cipher = cipher
        self._should_seal = False
        self._snapshot = folder / SNAPSHOT_FILE
        self._journal = folder / JOURNAL_FILE
        self._checksum = 0  # of the snapshot
        self._journal_free_bytes = 0  # when no space is left in the journal, the next save writes a snapshot
        self._unsaved: list[bytes] = []

    def note(self, state: HostState) -> None:
        """Queues `state` for the next save. Call it with each state that the view applies."""
        self._journal_free_bytes -= self._journal_free_bytes if state.complete else _RECORD.size + state.ByteSize()
        if self._journal_free_bytes > 0:
            self._unsaved.append(state.SerializeToString())

    async def save(self, view: HostView) -> None:
        """Writes the queued changes or a new snapshot. Calls must not overlap. Raises OSError."""
        # The leader's updates do not include the status of local tasks, so it is saved explicitly.
        self.note(HostState(revision=view.revision, put=(item for _, item in view.items_of("task"))))
        changes = self._unsaved
        self._unsaved = []
        if not self._should_seal and view.cluster is not None and view.cluster.feature_level >= RELEASES_LEVEL:
            self._should_seal = True
            self._journal_free_bytes = 0
        try:
            if self._journal_free_bytes > 0:
                await trio.to_thread.run_sync(
                    self._append, [self._serialize(HostState.FromString(change)) for change in changes]
                )
            else:
                snapshot = self._serialize(view.to_state())
                self._journal_free_bytes = len(snapshot) if len(snapshot) > SMALL_BYTES_MAX else 0
                await trio.to_thread.run_sync(self._replace, snapshot)
        except BaseException:
            self._journal_free_bytes = 0
            raise

    def _serialize(self, state: HostState) -> bytes:
        if self._should_seal:
            self._cipher.seal(state, "")
        return state.SerializeToString()

    def _replace(self, snapshot: bytes) -> None:
        durable.write(self._snapshot, snapshot)
        self._checksum = zlib.crc32(snapshot)
        self._journal.unlink(missing_ok=True)

    def _append(self, changes: list[bytes]) -> None:
        records = b"".join(_RECORD.pack(len(change), zlib.crc32(change, self._checksum)) + change for change in changes)
        with os.fdopen(os.open(self._journal, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o600), "wb") as file:
            is_new = not file.tell()
            file.write(records)
            file.flush()
            os.fdatasync(file.fileno())
        if is_new:
            durable.sync(self._journal.parent)

    def load(self) -> list[HostState]:
        """Returns the snapshot followed by its changes, or nothing if they cannot be read. Blocks."""
        try:
            snapshot = self._snapshot.read_bytes()
            journal = self._journal.read_bytes() if self._journal.exists() else b""
            states = (HostState.FromString(chunk) for chunk in (snapshot, *_changes(journal, zlib.crc32(snapshot))))
            return [self._cipher.opened(state) for state in states]
        except FileNotFoundError:
            return []
        except (DecodeError, OSError) as error:
            logger.warning("the saved state %s is of no use (%s); waiting for the leader's", self._snapshot, error)
            return []


def _changes(journal: bytes, checksum: int) -> Iterator[bytes]:
    """Yields the journal's records up to the first that was torn by a power cut."""
    offset = _RECORD.size
    while offset <= len(journal):
        size_bytes, expected_crc = _RECORD.unpack_from(journal, offset - _RECORD.size)
        if not size_bytes or zlib.crc32(change := journal[offset : offset + size_bytes], checksum) != expected_crc:
            return
        yield change
        offset += size_bytes + _RECORD.size
