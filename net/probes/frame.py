"""Encodes and decodes the datagrams with which hosts probe each other's paths. Pure.

A request is a 24-byte header, padded with zeros to the size under test. The answer is just that header with another
kind, so it is never longer than its request. It shows only that the size gets through in the request's direction;
each host tests its own direction.

    0   4   magic "FWP1"
    4   1   kind: 1 request, 2 answer, 3 note
    5   3   zero
    8  16   random nonce, so that nobody can forge the answer without seeing the request

A note is a short message between daemons. It and its answer carry a few bytes of payload after the header.
"""

from __future__ import annotations

import struct
from typing import NamedTuple

REQUEST = 1
ANSWER = 2
NOTE = 3
FRAME_BYTES_MIN = 24
FRAME_BYTES_MAX = 65_507  # the largest UDP payload over IPv4 (RFC 768)
NONCE_BYTES = 16
NOTE_BYTES_MAX = 256  # including the header

_MAGIC = b"FWP1"
_HEADER = struct.Struct(f">4sB3x{NONCE_BYTES}s")


class Frame(NamedTuple):
    kind: int
    nonce: bytes


def request(nonce: bytes, size_bytes: int) -> bytes:
    """Builds a request with a UDP payload of `size_bytes`. Raises ValueError if that is out of range."""
    if not FRAME_BYTES_MIN <= size_bytes <= FRAME_BYTES_MAX:
        raise ValueError(f"a probe has {FRAME_BYTES_MIN} to {FRAME_BYTES_MAX} bytes, not {size_bytes}")
    return _HEADER.pack(_MAGIC, REQUEST, nonce).ljust(size_bytes, b"\0")


def note(nonce: bytes, content: bytes) -> bytes:
    return _HEADER.pack(_MAGIC, NOTE, nonce) + content


def answer(nonce: bytes, content: bytes = b"") -> bytes:
    return _HEADER.pack(_MAGIC, ANSWER, nonce) + content


def read(data: bytes) -> Frame | None:
    """Parses a probe's header. Returns None for any other data."""
    if len(data) < FRAME_BYTES_MIN:
        return None
    magic, kind, nonce = _HEADER.unpack_from(data)
    return Frame(kind, nonce) if magic == _MAGIC and kind in (REQUEST, ANSWER, NOTE) else None
