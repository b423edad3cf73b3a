"""Verifies a layer's bytes. Blocking: run it in a thread.

containerd stores blobs by digest and unpacked layers by diff ID, for all images together. An image that merely claims
another one's digest or diff ID would get that image's files.
"""

from __future__ import annotations

import gzip
import hashlib
import io
import zlib
from collections.abc import Iterator
from typing import Any

from runtime.errors import InvalidImage
from runtime.images.manifests import Blob

UNPACKED_BYTES_MAX = 64 << 30
CHUNK_BYTES = 1 << 20
GZIP_MAGIC = b"\x1f\x8b"
_ZSTD_MAGIC = b"\x28\xb5\x2f\xfd"


def verify_layer(chunks: Iterator[bytes], layer: Blob, diff_id: str) -> None:
    """Compares the size, the digest and the digest of the unpacked tar. Raises InvalidImage."""
    import zstandard  # imported late, since only hosts that load or pull images need it

    reader = _HashingReader(chunks)
    source: Any = io.BufferedReader(reader, CHUNK_BYTES)
    magic = source.peek(len(_ZSTD_MAGIC))
    if magic.startswith(GZIP_MAGIC):
        source = gzip.GzipFile(fileobj=source)
    elif magic.startswith(_ZSTD_MAGIC):
        source = zstandard.ZstdDecompressor().stream_reader(source, read_across_frames=True)
    unpacked_hash = hashlib.sha256()
    unpacked_bytes = 0
    try:
        while data := source.read(CHUNK_BYTES):
            unpacked_hash.update(data)
            unpacked_bytes += len(data)
            if unpacked_bytes > UNPACKED_BYTES_MAX:
                raise InvalidImage(f"layer {layer.digest} unpacks to more than {UNPACKED_BYTES_MAX} bytes")
    except (EOFError, gzip.BadGzipFile, zlib.error, zstandard.ZstdError) as error:
        raise InvalidImage(f"layer {layer.digest} cannot be unpacked: {error}") from None
    if reader.size_bytes != layer.size_bytes:
        raise InvalidImage(f"layer {layer.digest} has {reader.size_bytes} bytes instead of {layer.size_bytes}")
    if f"sha256:{reader.hash.hexdigest()}" != layer.digest:
        raise InvalidImage(f"layer {layer.digest} does not match its digest: the image is damaged")
    if f"sha256:{unpacked_hash.hexdigest()}" != diff_id:
        raise InvalidImage(f"layer {layer.digest} does not unpack to {diff_id}: the image is damaged")


class _HashingReader(io.RawIOBase):
    def __init__(self, chunks: Iterator[bytes]) -> None:
        self.hash = hashlib.sha256()
        self.size_bytes = 0
        self._chunks = chunks
        self._buffered = memoryview(b"")

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        if not self._buffered:
            self._buffered = memoryview(next(self._chunks, b""))
            self.hash.update(self._buffered)
            self.size_bytes += len(self._buffered)
        count = min(len(buffer), len(self._buffered))
        buffer[:count] = self._buffered[:count]
        self._buffered = self._buffered[count:]
        return count
