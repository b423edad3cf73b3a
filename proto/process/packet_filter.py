"""Filters a packet socket in the kernel, since a busy link has far more packets than Python reads."""

from __future__ import annotations

import ctypes
import socket
import struct
from collections.abc import Sequence

_SO_ATTACH_FILTER = 26
# Operations of classic BPF (linux/filter.h).
LOAD_BYTE = 0x30
LOAD_HALF_WORD = 0x28
JUMP_IF_EQUAL = 0x15
RETURN = 0x06


def accept_only(link: socket.socket, tests: Sequence[tuple[int, int, int]], size_bytes: int) -> None:
    """Passes the first `size_bytes` of the packets that meet all tests: (load operation, offset, value)."""
    steps = []
    for index, (load, offset, value) in enumerate(tests):
        steps += [(load, 0, 0, offset), (JUMP_IF_EQUAL, 0, 2 * (len(tests) - index) - 1, value)]
    steps += [(RETURN, 0, 0, size_bytes), (RETURN, 0, 0, 0)]
    program = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *step) for step in steps))
    link.setsockopt(socket.SOL_SOCKET, _SO_ATTACH_FILTER, struct.pack("HP", len(steps), ctypes.addressof(program)))
