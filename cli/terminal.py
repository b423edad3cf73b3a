"""Handles the local terminal: raw mode, window size, and input and signals that `select` can wait for."""

from __future__ import annotations

import contextlib
import os
import signal
import socket
import sys
from collections.abc import Iterator, Sequence
from types import FrameType

READ_BYTES_MAX = 32 << 10


@contextlib.contextmanager
def raw_mode(descriptor: int) -> Iterator[None]:
    """Puts the terminal in raw mode, which passes on every key including Ctrl-C, and always restores it."""
    if sys.platform == "win32":
        from cli import windows_console

        with windows_console.raw_mode(descriptor):
            yield
        return
    import termios
    import tty

    saved_attributes = termios.tcgetattr(descriptor)
    try:
        tty.setraw(descriptor, termios.TCSADRAIN)
        yield
    finally:
        termios.tcsetattr(descriptor, termios.TCSADRAIN, saved_attributes)


def window_size(descriptor: int) -> tuple[int, int]:
    """Returns (columns, rows), or (80, 24) if the size is unknown."""
    try:
        size = os.get_terminal_size(descriptor)
    except OSError:
        return 80, 24
    return size.columns or 80, size.lines or 24


class Input:
    """Wraps standard input so that `select` can wait for it on every platform."""

    def __init__(self) -> None:
        self._socket: socket.socket | None = None
        if sys.platform == "win32":
            from cli import windows_console

            self._socket = windows_console.as_socket(sys.stdin.fileno())

    def fileno(self) -> int:
        return (self._socket or sys.stdin).fileno()

    def read(self) -> bytes:
        try:
            return self._socket.recv(READ_BYTES_MAX) if self._socket else os.read(self.fileno(), READ_BYTES_MAX)
        except OSError:  # the terminal is gone
            return b""


class SignalPipe:
    """Catches the given signals until closed, and writes each signal's number to a pipe as one byte."""

    def __init__(self, numbers: Sequence[signal.Signals]) -> None:
        self.reader, self._writer = socket.socketpair()
        self.reader.setblocking(False)
        self._writer.setblocking(False)
        self._previous_handlers = {number: signal.signal(number, self._on_signal) for number in numbers}

    def _on_signal(self, number: int, frame: FrameType | None) -> None:
        self.write(number)

    def write(self, number: int) -> None:
        # Drop the signal if the pipe is full: hundreds of unread ones are already waiting.
        with contextlib.suppress(BlockingIOError):
            self._writer.send(bytes([number]))

    def read(self) -> bytes:
        try:
            return self.reader.recv(64)
        except BlockingIOError:
            return b""

    def close(self) -> None:
        """Restores the previous signal handlers. The pipe stays open until `release`."""
        for number, handler in self._previous_handlers.items():
            signal.signal(number, handler)

    def release(self) -> None:
        self.reader.close()
        self._writer.close()


class KeySequence:
    """Detects a key sequence in the input, holding back partial matches. An empty sequence never matches."""

    def __init__(self, keys: bytes) -> None:
        self._keys = keys
        self._partial_match = b""
        self.complete = False

    def feed(self, data: bytes) -> bytes:
        """Consumes input and returns the bytes to forward. Drops the sequence and the rest of `data` after it."""
        forwarded = b""
        for byte in data:
            if not self._keys:
                return data
            self._partial_match += bytes([byte])
            while not self._keys.startswith(self._partial_match):
                forwarded = forwarded + self._partial_match[:1]
                self._partial_match = self._partial_match[1:]
            if self._partial_match == self._keys:
                self.complete = True
                return forwarded
        return forwarded


def parse_keys(text: str) -> bytes:
    """Parses a key sequence in Docker's format, such as "ctrl-p,ctrl-q". It may be empty. Raises ValueError."""
    keys = b""
    if text:
        for word in text.split(","):
            key = word.removeprefix("ctrl-")
            if key != word and len(key) == 1 and ((key.isascii() and key.isalpha()) or key in "@[\\]^_"):
                keys += bytes([ord(key.upper()) & 0x1F])
            elif len(word) == 1 and word.isascii() and word.isprintable():
                keys += word.encode()
            else:
                raise ValueError(f"{word!r} is not a key: use one character, or ctrl- and a letter or one of @[\\]^_")
    return keys
