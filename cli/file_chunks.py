"""Reads a file in chunks, once for each attempt to upload it."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from typing import IO

CHUNK_BYTES = 512 * 1024
_read_lock = threading.Lock()


def file_chunks(file: IO[bytes]) -> Iterator[bytes]:
    """Yields the file in chunks, from its start if it is seekable.

    Each iterator tracks its own offset, because the gRPC thread of a failed attempt may still be reading.
    """
    offset = 0
    while True:
        with _read_lock:
            if file.seekable():
                file.seek(offset)
            data = file.read(CHUNK_BYTES)
        if not data:
            return
        offset += len(data)
        yield data
