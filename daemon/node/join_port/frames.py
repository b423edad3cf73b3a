"""Reads and writes the join protocol's frames: a big-endian length of 4 bytes, then that many bytes of protobuf."""

from __future__ import annotations

from typing import TypeVar

import trio
from google.protobuf.message import DecodeError, Message

REQUEST_BYTES_MAX = 64 << 10
REPLY_BYTES_MAX = 1 << 20  # also the limit for the server's first frame

_LENGTH_BYTES = 4
_RECEIVE_BYTES = 16 << 10

M = TypeVar("M", bound=Message)


class FrameError(ValueError):
    """The data is not a frame of the join protocol, is too large, or is truncated."""


class NoFrame(FrameError):
    """The connection ended before a frame began."""


async def send_frame(stream: trio.abc.SendStream, message: Message) -> None:
    """Sends one message. Raises trio.BrokenResourceError if the peer has disconnected."""
    data = message.SerializeToString()
    await stream.send_all(len(data).to_bytes(_LENGTH_BYTES) + data)


async def receive_frame(stream: trio.abc.ReceiveStream, kind: type[M], size_bytes_max: int) -> M:
    """Receives one message without reading past its end. Raises FrameError, trio.BrokenResourceError."""
    size_bytes = int.from_bytes(await _receive_exactly(stream, _LENGTH_BYTES, NoFrame))
    if size_bytes > size_bytes_max:
        raise FrameError(f"a frame of {size_bytes} bytes was announced; {size_bytes_max} are allowed")
    message = kind()
    try:
        message.ParseFromString(await _receive_exactly(stream, size_bytes))
    except DecodeError as error:
        raise FrameError(f"the frame holds no {kind.DESCRIPTOR.name}") from error
    return message


async def _receive_exactly(
    stream: trio.abc.ReceiveStream, size_bytes: int, error_if_empty: type[FrameError] = FrameError
) -> bytes:
    buffer = bytearray()
    while len(buffer) < size_bytes:
        data = await stream.receive_some(min(_RECEIVE_BYTES, size_bytes - len(buffer)))
        if not data:
            kind = FrameError if buffer else error_if_empty
            raise kind(f"the connection ended after {len(buffer)} of {size_bytes} bytes")
        buffer += data
    return bytes(buffer)
