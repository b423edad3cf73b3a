"""Journals a task's output, so that killing the daemon neither loses nor duplicates a byte.

The journals, out.pending and err.pending, hold a header followed by raw output. splice(2) moves data there from the
FIFO, so it never exists only in the daemon's memory.

The header holds START, the journal offset from which output is pending (not yet logged), and the position at which the
log ended when the header was written, as a file NUMBER and an OFFSET. If the log extends past that position, the daemon
died between appending to the log and updating the header, and the appended lines are not pending. Each header update is
one small write, which a signal cannot interrupt. Methods block and run in threads.
"""

from __future__ import annotations

import contextlib
import os
import struct
from collections.abc import Iterable
from pathlib import Path

from runtime.logs import reader as log_reader
from runtime.logs.reader import Position

TAKE_BYTES_MAX = 64 * 1024
SHORTEN_BYTES = 512 * 1024  # the file is compacted once this much of it has been logged
_HEAD = struct.Struct("<8sQQQ")  # MAGIC, the file NUMBER and OFFSET at which the log ends, and START
_MAGIC = b"fwlog 1\n"


def path_of(folder: Path, stream: str) -> Path:
    return folder / f"{stream}.pending"


def remaining(pending: bytes, appended: Iterable[tuple[bytes, bool]]) -> bytes:
    """Returns the part of `pending` that has not been logged.

    `appended` has each logged record's text and whether its line continues. Rate limiting may have dropped some lines.
    """
    offset = 0
    for text, continues in appended:
        line_start = offset
        while line_start >= 0:
            end = line_start + len(text)
            if pending.startswith(text, line_start) and (continues or pending[end : end + 1] in (b"\n", b"")):
                offset = min(end + (not continues), len(pending))
                break
            line_start = pending.find(b"\n", line_start) + 1 or -1
    return pending[offset:]


class Intake:
    """Journals one stream ("out" or "err") of a task. The file is created on first use."""

    def __init__(self, folder: Path, stream: str) -> None:
        self._folder = folder
        self._stream = stream
        self._path = path_of(folder, stream)
        self._file = -1
        self._start = self._size = _HEAD.size

    def load(self, end: Position) -> bytes:
        """Returns the output that an earlier daemon left unlogged. `end` is the log's end. Raises OSError."""
        try:
            content = self._path.read_bytes()
        except FileNotFoundError:
            return b""
        rest = b""
        if len(content) >= _HEAD.size:
            magic, number, offset_bytes, start = _HEAD.unpack_from(content)
            if magic == _MAGIC:
                appended = log_reader.texts_after(self._folder, Position(number, offset_bytes), self._stream)
                rest = remaining(content[max(start, _HEAD.size) :], appended)
        self._rewrite(rest, end)
        return rest

    def take(self, fifo: int, end: Position) -> bytes:
        """Moves up to TAKE_BYTES_MAX from the FIFO to the journal and returns it, or b"" at EOF.

        Raises BlockingIOError if the FIFO is empty. On another OSError, such as a full disk, the data stays in the
        FIFO.
        """
        if self._file < 0:
            self._file = os.open(self._path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        self._write_header(end)
        count = os.splice(fifo, self._file, TAKE_BYTES_MAX, offset_dst=self._size, flags=os.SPLICE_F_NONBLOCK)
        data = os.pread(self._file, count, self._size)
        self._size += count
        return data

    def settle(self, rest: bytes, end: Position) -> None:
        """Records that all but the trailing `rest` is in the log, which now ends at `end`. Raises OSError."""
        if self._file < 0:
            return
        self._start = self._size - len(rest)
        self._write_header(end)
        if self._start < SHORTEN_BYTES:
            return
        if rest:
            self._rewrite(rest, end)
        else:
            os.ftruncate(self._file, _HEAD.size)  # START is now past EOF, which means that nothing is pending
            self._start = self._size = _HEAD.size

    def close(self) -> None:
        if self._file >= 0:
            os.close(self._file)
            self._file = -1
            if self._start == self._size:
                with contextlib.suppress(OSError):
                    self._path.unlink()

    def _write_header(self, end: Position) -> None:
        os.pwrite(self._file, _HEAD.pack(_MAGIC, end.number, end.offset_bytes, self._start), 0)

    def _rewrite(self, rest: bytes, end: Position) -> None:
        """Atomically replaces the journal with one that holds only `rest`."""
        temporary = self._path.with_name(f"{self._path.name}.new")
        file = os.open(temporary, os.O_RDWR | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o600)
        try:
            os.pwrite(file, _HEAD.pack(_MAGIC, end.number, end.offset_bytes, _HEAD.size) + rest, 0)
            temporary.replace(self._path)
        except BaseException:
            os.close(file)
            raise
        if self._file >= 0:
            os.close(self._file)
        self._file = file
        self._start = _HEAD.size
        self._size = _HEAD.size + len(rest)
