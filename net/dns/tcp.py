"""Answers DNS queries over TCP: several at a time on a connection, each as soon as its answer is known (RFC 7766)."""

from __future__ import annotations

import logging
import struct
from collections import Counter

import trio

from net.dns.answers import Answers, ForwardedQuery
from net.dns.forwarder import Upstream
from net.dns.limits import POINTS_PER_WINDOW, UNCACHED_POINTS, WINDOW_SECONDS
from net.model import Counters

log = logging.getLogger(__name__)

CONNECTIONS_MAX = 256
CONNECTIONS_PER_ASKER_MAX = 32
IDLE_SECONDS_MAX = 10.0
FORWARDED_PER_CONNECTION_MAX = 32
# Applies the UDP rate limit for uncached answers to a connection.
_QUERIES_PER_PAUSE = POINTS_PER_WINDOW // UNCACHED_POINTS
_CHUNK_BYTES = 16384


class TcpService:
    """Serves and limits the TCP connections of all listening addresses."""

    def __init__(self, answers: Answers, upstream: Upstream, counters: Counters) -> None:
        self._answers = answers
        self._upstream = upstream
        self._counters = counters
        self._connections: Counter[str] = Counter()

    async def run(self, listener: trio.socket.SocketType) -> None:
        """Accepts connections until cancelled. Raises OSError if the listening socket fails."""
        async with trio.open_nursery() as nursery:
            while True:
                socket, peer = await listener.accept()
                client = peer[0]
                if (
                    self._connections.total() >= CONNECTIONS_MAX
                    or self._connections[client] >= CONNECTIONS_PER_ASKER_MAX
                ):
                    self._counters.dns_refused_count += 1
                    socket.close()
                    continue
                self._connections[client] += 1
                nursery.start_soon(self._serve, socket, client)

    async def _serve(self, socket: trio.socket.SocketType, client: str) -> None:
        try:
            async with trio.SocketStream(socket) as stream, trio.open_nursery() as nursery:
                connection = _Connection(self._answers, self._upstream, self._counters, stream, client)
                await connection.answer_all(nursery)
        except* (OSError, trio.BrokenResourceError, trio.ClosedResourceError):
            pass  # the client has disconnected
        except* Exception:
            log.exception("answer name queries over TCP from %s", client)
        finally:
            self._connections[client] -= 1
            if not self._connections[client]:
                del self._connections[client]


class _Connection:
    def __init__(
        self, answers: Answers, upstream: Upstream, counters: Counters, stream: trio.SocketStream, client: str
    ) -> None:
        self._answers = answers
        self._upstream = upstream
        self._counters = counters
        self._stream = stream
        self._client = client
        self._write_lock = trio.Lock()
        self._forward_slots = trio.Semaphore(FORWARDED_PER_CONNECTION_MAX)

    async def answer_all(self, nursery: trio.Nursery) -> None:
        """Answers until the client closes, is idle for too long, or sends something other than a query."""
        received = bytearray()
        count = 0
        while True:
            with trio.move_on_after(IDLE_SECONDS_MAX):
                chunk = await self._stream.receive_some(_CHUNK_BYTES)
                if not chunk:
                    return  # forwarded queries are still answered
                received += chunk
                while (data := _pop_message(received)) is not None:
                    count += 1
                    if count % _QUERIES_PER_PAUSE == 0:
                        await trio.sleep(WINDOW_SECONDS)
                    if not await self._answer(data, nursery):
                        break
                else:
                    continue
            nursery.cancel_scope.cancel()
            return

    async def _answer(self, data: bytes, nursery: trio.Nursery) -> bool:
        self._counters.dns_query_count += 1
        result = self._answers.answer(data, self._client, tcp=True)
        if result is None:
            return False
        if not isinstance(result, ForwardedQuery):
            await self._send(data[:2] + result[data[1] % len(result)])
        elif (cached := self._upstream.cached_answer(result)) is not None:
            await self._send(cached)
        else:
            await self._forward_slots.acquire()
            nursery.start_soon(self._forward, result)
        return True

    async def _forward(self, request: ForwardedQuery) -> None:
        try:
            await self._send(await self._upstream.ask(request, self._client))
        finally:
            self._forward_slots.release()

    async def _send(self, answer: bytes) -> None:
        async with self._write_lock:
            await self._stream.send_all(struct.pack(">H", len(answer)) + answer)


def _pop_message(received: bytearray) -> bytes | None:
    """Removes and returns the first complete message, or returns None."""
    if len(received) < 2:
        return None
    end = 2 + int.from_bytes(received[:2], "big")
    if len(received) < end:
        return None
    data = bytes(received[2:end])
    del received[:end]
    return data
