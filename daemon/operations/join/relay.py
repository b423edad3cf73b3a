"""Forwards a connection from a voter's join port to the leader's, within size and time limits.

The forwarding voter first sends a JoinOrigin message, which tells the leader the client's address.
"""

from __future__ import annotations

import logging

import trio

from daemon.node.join_port.frames import FrameError, receive_frame
from proto.host_pb2 import JoinOrigin
from proto.rules.addresses import parse_address

logger = logging.getLogger(__name__)

ORIGIN_BYTES_MAX = 128
_CHUNK_BYTES = 16 << 10


class Incoming(trio.abc.HalfCloseableStream):
    """Wraps a connection to the join port, which may begin with a JoinOrigin."""

    def __init__(self, stream: trio.SocketStream) -> None:
        self._stream = stream
        self._peeked = b""

    async def receive_origin(self) -> str:
        """Returns the JoinOrigin's address, or "" if there is none. Raises FrameError, trio.BrokenResourceError."""
        self._peeked = bytes(await self._stream.receive_some(1))
        if self._peeked != b"\0":  # a short frame's length starts with a zero byte; a TLS record never does
            return ""
        origin = await receive_frame(self, JoinOrigin, ORIGIN_BYTES_MAX)
        try:
            return str(parse_address(origin.address.partition("%")[0]))
        except ValueError:
            raise FrameError("its origin is not an IP address") from None

    async def receive_some(self, max_bytes: int | None = None) -> bytes | bytearray:
        peeked = self._peeked
        self._peeked = b""
        return peeked or await self._stream.receive_some(max_bytes)

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        await self._stream.send_all(data)

    async def wait_send_all_might_not_block(self) -> None:
        await self._stream.wait_send_all_might_not_block()

    async def send_eof(self) -> None:
        await self._stream.send_eof()

    async def aclose(self) -> None:
        await self._stream.aclose()


async def relay(client: Incoming, upstream: trio.SocketStream, bytes_max: int, ms_max: int) -> None:
    """Copies data in both directions until both end, one fails or exceeds `bytes_max`, or `ms_max` has passed."""
    with trio.move_on_after(ms_max / 1000) as scope:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(_copy, client, upstream, bytes_max, nursery.cancel_scope)
            nursery.start_soon(_copy, upstream, client, bytes_max, nursery.cancel_scope)
    if scope.cancelled_caught:
        logger.info("a relayed join took longer than %d ms and was ended", ms_max)


async def _copy(
    source: trio.abc.ReceiveStream, sink: trio.abc.HalfCloseableStream, bytes_max: int, relay_scope: trio.CancelScope
) -> None:
    copied_bytes = 0
    try:
        while data := await source.receive_some(_CHUNK_BYTES):
            copied_bytes += len(data)
            if copied_bytes > bytes_max:
                logger.warning("a relayed join sent more than %d bytes and was ended", bytes_max)
                relay_scope.cancel()
                return
            await sink.send_all(data)
        await sink.send_eof()
    except (trio.BrokenResourceError, trio.ClosedResourceError):
        relay_scope.cancel()
