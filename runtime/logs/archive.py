"""Compresses rotated log files in a seekable format, with blocking I/O.

The result is a multi-member gzip file (RFC 1952), which `zcat` can read. Each member holds whole log lines and has its
compressed and uncompressed lengths in the extra field "FW", so a reader can seek by headers alone.
"""

from __future__ import annotations

import os
import struct
import zlib
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import BinaryIO

from proto.process import durable

MEMBER_BYTES_MAX = 256 * 1024  # uncompressed
LEVEL = 3  # shrinks text to a tenth or less, in a third of the time that the usual level 6 takes
# ID1 ID2 CM FLG(FEXTRA) MTIME XFL OS XLEN, then SI1 SI2 LEN and the two lengths.
_HEAD = struct.Struct("<4BIBBH2sHII")
_TAIL = struct.Struct("<II")  # CRC32, ISIZE
_EXTRA_BYTES = 12


@dataclass(frozen=True)
class Member:
    """Locates a gzip member in the compressed and the uncompressed file."""

    offset_bytes: int
    length_bytes: int
    plain_offset_bytes: int
    plain_length_bytes: int


def compress(source: Path, target: Path, checkpoint: Callable[[], None] = lambda: None) -> None:
    """Compresses `source` to `target` atomically, preserving its timestamps.

    `checkpoint` is called before each member and may raise to abort. Raises OSError.
    """
    temporary = target.with_name(f"{target.name}.new")
    try:
        with source.open("rb") as plain, open(temporary, "wb", opener=_private) as file:
            while data := plain.read(MEMBER_BYTES_MAX):
                checkpoint()
                end = data.rfind(b"\n") + 1
                if 0 < end < len(data):
                    plain.seek(end - len(data), os.SEEK_CUR)
                    data = data[:end]
                file.write(_member(data))
            info = os.fstat(plain.fileno())
        os.utime(temporary, ns=(info.st_atime_ns, info.st_mtime_ns))
        durable.replace(temporary, target)
    except BaseException:
        temporary.unlink(missing_ok=True)
        raise


def members(file: BinaryIO) -> Iterator[Member]:
    """Yields the members, stopping at the first truncated or foreign header."""
    offset = plain_offset = 0
    while True:
        file.seek(offset)
        head = file.read(_HEAD.size)
        if len(head) < _HEAD.size:
            return
        *_, field_id, extra_length, length, plain_length = _HEAD.unpack(head)
        if head[:4] != b"\x1f\x8b\x08\x04" or field_id != b"FW" or extra_length != 8:
            return
        yield Member(offset, length, plain_offset, plain_length)
        offset += length
        plain_offset += plain_length


def content(file: BinaryIO, member: Member) -> bytes:
    """Decompresses a member. Raises OSError if it is damaged."""
    file.seek(member.offset_bytes)
    packed = file.read(member.length_bytes)
    try:
        data = zlib.decompress(packed[_HEAD.size : -_TAIL.size], -zlib.MAX_WBITS)
    except zlib.error as error:
        raise OSError(f"a compressed log is damaged at byte {member.offset_bytes}: {error}") from None
    return data


def read_from(file: BinaryIO, plain_offset_bytes: int) -> bytes:
    """Reads from an uncompressed offset to the end of its member. Returns b"" at EOF."""
    for member in members(file):
        offset_in_member = plain_offset_bytes - member.plain_offset_bytes
        if offset_in_member < member.plain_length_bytes:
            return content(file, member)[max(0, offset_in_member) :]
    return b""


def _private(path: str, flags: int) -> int:
    return os.open(path, flags | os.O_CLOEXEC, 0o600)


def _member(data: bytes) -> bytes:
    packer = zlib.compressobj(LEVEL, zlib.DEFLATED, -zlib.MAX_WBITS)
    packed = packer.compress(data) + packer.flush()
    length = _HEAD.size + len(packed) + _TAIL.size
    head = _HEAD.pack(0x1F, 0x8B, 8, 4, 0, 0, 255, _EXTRA_BYTES, b"FW", 8, length, len(data))
    return head + packed + _TAIL.pack(zlib.crc32(data), len(data) & 0xFFFFFFFF)
