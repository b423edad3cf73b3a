"""Makes the Windows console behave like a Unix terminal."""

from __future__ import annotations

import contextlib
import ctypes
import importlib
import os
import socket
import sys
import threading
from collections.abc import Iterator
from io import TextIOWrapper
from typing import Any, cast

_PROCESSED_INPUT = 0x1
_LINE_INPUT = 0x2
_ECHO_INPUT = 0x4
_TERMINAL_INPUT = 0x200
_TERMINAL_OUTPUT = 0x4
_NO_AUTOMATIC_RETURN = 0x8
_UTF_8 = 65001
_READ_BYTES_MAX = 32 << 10


@contextlib.contextmanager
def prepared_console() -> Iterator[None]:
    """Enables escape sequences, and switches output to UTF-8 with Unix line endings, even in pipes."""
    kernel = _kernel()
    for stream in (sys.stdout, sys.stderr):
        cast("TextIOWrapper", stream).reconfigure(encoding="utf-8", newline="\n")
    code_pages = kernel.GetConsoleCP(), kernel.GetConsoleOutputCP()
    kernel.SetConsoleCP(_UTF_8)
    kernel.SetConsoleOutputCP(_UTF_8)
    try:
        with _mode(1, _TERMINAL_OUTPUT), _mode(2, _TERMINAL_OUTPUT):
            yield
    finally:
        kernel.SetConsoleCP(code_pages[0])
        kernel.SetConsoleOutputCP(code_pages[1])


@contextlib.contextmanager
def raw_mode(descriptor: int) -> Iterator[None]:
    cooked = _PROCESSED_INPUT | _LINE_INPUT | _ECHO_INPUT
    with _mode(descriptor, _TERMINAL_INPUT, cooked), _mode(1, _NO_AUTOMATIC_RETURN):
        yield


@contextlib.contextmanager
def _mode(descriptor: int, set_flags: int, clear_flags: int = 0) -> Iterator[None]:
    """Changes the console's mode flags temporarily. Does nothing for a file or pipe."""
    kernel = _kernel()
    saved_mode = ctypes.c_ulong()
    handle = ctypes.c_void_p(importlib.import_module("msvcrt").get_osfhandle(descriptor))
    is_console = kernel.GetConsoleMode(handle, ctypes.byref(saved_mode))
    if is_console:
        kernel.SetConsoleMode(handle, saved_mode.value & ~clear_flags | set_flags)
    try:
        yield
    finally:
        if is_console:
            kernel.SetConsoleMode(handle, saved_mode.value)


def _kernel() -> Any:
    return vars(ctypes)["windll"].kernel32


def as_socket(descriptor: int) -> socket.socket:
    """Returns a socket that relays the input from `descriptor`, because `select` on Windows accepts only sockets."""
    reader, writer = socket.socketpair()

    def copy() -> None:
        with writer, contextlib.suppress(OSError):
            while data := os.read(descriptor, _READ_BYTES_MAX):
                writer.sendall(data)

    threading.Thread(target=copy, daemon=True).start()
    return reader
