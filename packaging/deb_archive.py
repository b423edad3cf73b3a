"""Compresses a Debian package further than dpkg-deb can.

The compiled libraries for each version of Python are nearly the same, but lie up to 100 MB apart in the archive.
dpkg-deb's window is far smaller than that. Zstandard's long-distance matching saves a quarter of the package.
"""

from __future__ import annotations

import os
from pathlib import Path

import zstandard

LEVEL = 9
WINDOW_LOG2 = 27  # 128 MiB, the largest window that dpkg and apt decompress
# A package is an ar archive, and data.tar is its last member (deb(5)).
_MAGIC_BYTES = 8
_HEADER_BYTES = 60
_NAME = slice(0, 16)
_SIZE = slice(48, 58)


def compress(uncompressed: Path, package: Path) -> None:
    """Writes `package` from `uncompressed`, which `dpkg-deb -Znone` has built."""
    parameters = zstandard.ZstdCompressionParameters.from_level(
        LEVEL, window_log=WINDOW_LOG2, enable_ldm=True, write_checksum=True
    )
    compressor = zstandard.ZstdCompressor(compression_params=parameters)
    with uncompressed.open("rb") as source, package.open("wb") as target:
        target.write(source.read(_MAGIC_BYTES))
        while not (header := bytearray(source.read(_HEADER_BYTES))).startswith(b"data.tar"):
            size_bytes = int(header[_SIZE])
            target.write(header + source.read(size_bytes + size_bytes % 2))
        header_offset = target.tell()
        target.seek(_HEADER_BYTES, os.SEEK_CUR)
        _, size_bytes = compressor.copy_stream(source, target, size=int(header[_SIZE]))
        target.write(b"\n" * (size_bytes % 2))
        header[_NAME] = b"%-16s" % b"data.tar.zst"
        header[_SIZE] = b"%-10d" % size_bytes
        target.seek(header_offset)
        target.write(header)
