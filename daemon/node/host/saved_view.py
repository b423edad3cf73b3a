"""A host's view on disk, for a daemon that restarts and reaches no leader.

With it, names, health checks and the network go on as before; losing it costs only the time until the leader is heard.
A small view is written whole. A large one has a journal of the changes since, so that saving one costs little; it is
written whole again when the journal has grown as large. Older builds read only the whole state.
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
from proto.host_pb2 import HostState
from proto.process import durable

logger = logging.getLogger(__name__)

WHOLE_FILE, JOURNAL_FILE = FILES = ("host-state.pb", "host-state.journal")
SMALL_BYTES_MAX = 256 << 10
# Before each change: its length, and its CRC-32 continued from that of the whole state, to which it so belongs.
_RECORD = struct.Struct(">II")


class SavedView:
    def __init__(self, folder: Path) -> None:
        self._whole, self._journal = folder / WHOLE_FILE, folder / JOURNAL_FILE
        self._checksum = 0  # of the whole state
        self._room_bytes = 0  # in the journal; without any, the next save is whole
        self._unsaved: list[bytes] = []

    def note(self, state: HostState) -> None:
        """Of each state that the view takes in."""
        self._room_bytes -= self._room_bytes if state.complete else _RECORD.size + state.ByteSize()
        if self._room_bytes > 0:
            self._unsaved.append(state.SerializeToString())

    async def save(self, view: HostView) -> None:
        """One call at a time. Raises OSError."""
        # The leader does not send back what the host knows of its own tasks.
        self.note(HostState(revision=view.revision, put=(item for _, item in view.items_of("task"))))
        changes, self._unsaved = self._unsaved, []
        try:
            if self._room_bytes > 0:
                await trio.to_thread.run_sync(self._append, changes)
            else:
                whole = view.to_state().SerializeToString()
                self._room_bytes = len(whole) if len(whole) > SMALL_BYTES_MAX else 0
                await trio.to_thread.run_sync(self._replace, whole)
        except BaseException:
            self._room_bytes = 0
            raise

    def _replace(self, whole: bytes) -> None:
        durable.write(self._whole, whole)
        self._checksum = zlib.crc32(whole)
        self._journal.unlink(missing_ok=True)

    def _append(self, changes: list[bytes]) -> None:
        records = b"".join(_RECORD.pack(len(each), zlib.crc32(each, self._checksum)) + each for each in changes)
        with os.fdopen(os.open(self._journal, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o600), "wb") as file:
            is_new = not file.tell()
            file.write(records)
            file.flush()
            os.fdatasync(file.fileno())
        if is_new:
            durable.sync(self._journal.parent)

    def load(self) -> list[HostState]:
        """The whole state and its changes; nothing where that cannot be read. Blocking."""
        try:
            whole = self._whole.read_bytes()
            journal = self._journal.read_bytes() if self._journal.exists() else b""
            return [HostState.FromString(each) for each in (whole, *_changes(journal, zlib.crc32(whole)))]
        except FileNotFoundError:
            return []
        except (DecodeError, OSError) as error:
            logger.warning("the saved state %s is of no use (%s); waiting for the leader's", self._whole, error)
            return []


def _changes(journal: bytes, checksum: int) -> Iterator[bytes]:
    """Up to the first that a power cut has torn."""
    at = _RECORD.size
    while at <= len(journal):
        size_bytes, wanted = _RECORD.unpack_from(journal, at - _RECORD.size)
        if not size_bytes or zlib.crc32(change := journal[at : at + size_bytes], checksum) != wanted:
            return
        yield change
        at += size_bytes + _RECORD.size
