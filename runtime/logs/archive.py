"""A log file that is not written to any more, compressed so that it can be read from any place. Blocking.

A gzip file (RFC 1952) of many members, which `zcat` reads. Each holds whole records and says in an extra field, "FW",
how long it is compressed and plain: whoever wants what stands at a place of the plain file finds the member by its
head alone.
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

MEMBER_BYTES_MAX = 256 * 1024  # plain; one that has a longer record is as long as that
LEVEL = 3  # lines of text shrink to a tenth or less with it, at a third of the time of the usual 6
# ID1 ID2 CM FLG(FEXTRA) MTIME XFL OS XLEN, then SI1 SI2 LEN and the two lengths.
_HEAD = struct.Struct("<4BIBBH2sHII")
_TAIL = struct.Struct("<II")  # CRC32, ISIZE
_EXTRA_BYTES = 12


@dataclass(frozen=True)
class Member:
    """Where a member begins in the file, how long it is there, and where in the plain file what it holds begins."""

    offset_bytes: int
    length_bytes: int
    plain_offset_bytes: int
    plain_length_bytes: int


def compress(source: Path, target: Path, going: Callable[[], None] = lambda: None) -> None:
    """Makes `target` of `source`, whole or not at all, with its time; `going` is asked before each member and ends it
    by raising. Raises OSError."""
    fresh = target.with_name(f"{target.name}.new")
    try:
        with source.open("rb") as plain, open(fresh, "wb", opener=_private) as file:
            while data := plain.read(MEMBER_BYTES_MAX):
                going()
                end = data.rfind(b"\n") + 1
                if 0 < end < len(data):
                    plain.seek(end - len(data), os.SEEK_CUR)
                    data = data[:end]
                file.write(_member(data))
            seen = os.fstat(plain.fileno())
        os.utime(fresh, ns=(seen.st_atime_ns, seen.st_mtime_ns))
        durable.replace(fresh, target)
    except BaseException:
        fresh.unlink(missing_ok=True)
        raise


def members(file: BinaryIO) -> Iterator[Member]:
    """By their heads; ends at what is no member of ours, such as a torn one."""
    offset = plain_offset = 0
    while True:
        file.seek(offset)
        head = file.read(_HEAD.size)
        if len(head) < _HEAD.size:
            return
        *_, sign, extra_length, length, plain_length = _HEAD.unpack(head)
        if head[:4] != b"\x1f\x8b\x08\x04" or sign != b"FW" or extra_length != 8:
            return
        yield Member(offset, length, plain_offset, plain_length)
        offset += length
        plain_offset += plain_length


def content(file: BinaryIO, member: Member) -> bytes:
    """What a member holds. Raises OSError where it is torn."""
    file.seek(member.offset_bytes)
    packed = file.read(member.length_bytes)
    try:
        data = zlib.decompress(packed[_HEAD.size : -_TAIL.size], -zlib.MAX_WBITS)
    except zlib.error as error:
        raise OSError(f"a compressed log is damaged at byte {member.offset_bytes}: {error}") from None
    return data


def read_from(file: BinaryIO, plain_offset_bytes: int) -> bytes:
    """What follows a place of the plain file, to the end of its member; empty at the end."""
    for member in members(file):
        within = plain_offset_bytes - member.plain_offset_bytes
        if within < member.plain_length_bytes:
            return content(file, member)[max(0, within) :]
    return b""


def _private(path: str, flags: int) -> int:
    return os.open(path, flags | os.O_CLOEXEC, 0o600)


def _member(data: bytes) -> bytes:
    packer = zlib.compressobj(LEVEL, zlib.DEFLATED, -zlib.MAX_WBITS)
    packed = packer.compress(data) + packer.flush()
    length = _HEAD.size + len(packed) + _TAIL.size
    head = _HEAD.pack(0x1F, 0x8B, 8, 4, 0, 0, 255, _EXTRA_BYTES, b"FW", 8, length, len(data))
    return head + packed + _TAIL.pack(zlib.crc32(data), len(data) & 0xFFFFFFFF)
