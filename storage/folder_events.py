"""Tells when a program opens or deletes one of some folders, by inotify(7)."""

from __future__ import annotations

import contextlib
import ctypes
import os
import struct
from collections.abc import Mapping
from pathlib import Path

import trio

_IN_OPEN = 0x20
_IN_DELETE = 0x200
_IN_ONLYDIR = 0x0100_0000
_EVENT = struct.Struct("iIII")  # watch, mask, cookie, length of the name that follows
_READ_BYTES = 1 << 16
_libc = ctypes.CDLL(None, use_errno=True)


class FolderEvents:
    """Raises OSError if the user has no inotify instance left."""

    def __init__(self) -> None:
        self._file: int = _libc.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC)
        if self._file < 0:
            raise OSError(code := ctypes.get_errno(), os.strerror(code))
        self._keys: dict[int, str] = {}  # by watch

    def watch(self, folders: Mapping[str, Path]) -> None:
        """Watches these folders, by key, and no others. One that cannot be watched is left out. Blocks."""
        mask = _IN_OPEN | _IN_DELETE | _IN_ONLYDIR
        keys = {_libc.inotify_add_watch(self._file, bytes(folder), mask): key for key, folder in folders.items()}
        keys.pop(-1, None)
        for watch in self._keys.keys() - keys.keys():
            _libc.inotify_rm_watch(self._file, watch)
        self._keys = keys

    async def wait(self) -> set[str]:
        """Returns the keys of the folders that were opened themselves, or lost an entry. It may return none."""
        await trio.lowlevel.wait_readable(self._file)
        events = b""
        with contextlib.suppress(BlockingIOError):
            events = os.read(self._file, _READ_BYTES)
        keys = set()
        offset = 0
        while offset < len(events):
            watch, mask, _, name_bytes = _EVENT.unpack_from(events, offset)
            offset += _EVENT.size + name_bytes
            if watch in self._keys and (mask & _IN_DELETE or (mask & _IN_OPEN and not name_bytes)):
                keys.add(self._keys[watch])
        return keys

    def close(self) -> None:
        os.close(self._file)
