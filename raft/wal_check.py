"""Checks, before SQLite opens a database, whether its write-ahead log has lost durable transactions.

SQLite ends recovery at the first invalid frame, and assumes that a power cut interrupted the write. If the frame was
damaged later, that silently drops durable transactions, including votes. With synchronous=FULL each transaction is
durable before the next begins, so a later transaction after the bad frame proves damage. Damage to the newest
transaction cannot be detected this way.

Format: https://sqlite.org/fileformat2.html#walformat
"""

from __future__ import annotations

import struct
from pathlib import Path

from raft.errors import StateDamaged

SUFFIX = "-wal"
_HEADER = struct.Struct(">8I")  # magic, format, page bytes, checkpoint sequence, salt 1, salt 2, checksum 1, 2
_FRAME = struct.Struct(">6I")  # page, database pages after a commit (else 0), salt 1, salt 2, checksum 1, 2
_MAGIC = 0x377F0682  # if the lowest bit is set, checksums use big-endian words
_FORMAT = 3007000
_PAGE_BYTES = range(512, 65537)
_WORDS_MASK = 0xFFFFFFFF


def check_wal(database: Path) -> None:
    """Raises StateDamaged if the database's WAL has lost durable transactions, and OSError if it is unreadable."""
    path = database.with_name(database.name + SUFFIX)
    content = path.read_bytes() if path.exists() else b""
    if len(content) < _HEADER.size + _FRAME.size:
        return  # the header is durable before the first frame is written
    magic, _, page_bytes, _, salt_1, salt_2, sum_1, sum_2 = _HEADER.unpack_from(content)
    byte_order = ">" if magic & 1 else "<"
    is_valid = magic & ~1 == _MAGIC and page_bytes in _PAGE_BYTES and page_bytes & (page_bytes - 1) == 0
    if not is_valid or _checksum(content[: _HEADER.size - 8], byte_order, (0, 0)) != (sum_1, sum_2):
        raise _damage_error(path, "its header")
    frame_bytes = _FRAME.size + page_bytes
    frames = range(_HEADER.size, len(content) - frame_bytes + 1, frame_bytes)
    sums = (sum_1, sum_2)
    for number, offset in enumerate(frames):
        _, _, frame_salt_1, frame_salt_2, sum_1, sum_2 = _FRAME.unpack_from(content, offset)
        if (frame_salt_1, frame_salt_2) == (salt_1, salt_2):
            sums = _checksum(content[offset : offset + 8], byte_order, sums)
            sums = _checksum(content[offset + _FRAME.size : offset + frame_bytes], byte_order, sums)
            if sums == (sum_1, sum_2):
                continue
        if _later_transaction(content, frames[number:], (salt_1, salt_2)):
            raise _damage_error(path, f"frame {number + 1}")
        return


def empty_header(salts: bytes) -> bytes:
    """Returns the header of an empty WAL. The new `salts` (8 bytes) invalidate any frames left in the file."""
    start = struct.pack(">4I", _MAGIC, _FORMAT, 4096, 0) + salts
    return start + struct.pack(">2I", *_checksum(start, "<", (0, 0)))


def _later_transaction(content: bytes, frames: range, salts: tuple[int, int]) -> bool:
    """Returns whether a frame with these salts follows the transaction to which the first frame belongs."""
    has_committed = False
    for offset in frames:
        _, pages_after_commit, salt_1, salt_2, _, _ = _FRAME.unpack_from(content, offset)
        if (salt_1, salt_2) != salts:
            continue
        if has_committed:
            return True
        has_committed = pages_after_commit != 0
    return False


def _checksum(content: bytes, word_format: str, start: tuple[int, int]) -> tuple[int, int]:
    first, second = start
    for even, odd in struct.iter_unpack(f"{word_format}2I", content):
        first = (first + even + second) & _WORDS_MASK
        second = (second + odd + first) & _WORDS_MASK
    return first, second


def _damage_error(path: Path, where: str) -> StateDamaged:
    return StateDamaged(
        f"the journal {path} is damaged ({where} does not match its checksum, and what was written after it is there)"
    )
