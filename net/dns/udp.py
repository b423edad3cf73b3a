"""Answers DNS queries over UDP in a dedicated thread, so that DNS works however busy the daemon is.

The thread waits only in the kernel. It hands queries that need an upstream server to the trio thread.
"""

from __future__ import annotations

import contextlib
import ctypes
import errno
import logging
import mmap
import os
import socket
import socket as plain_socket
import struct
import threading
import time
from collections.abc import Callable

import trio

from net.dns import messages as message
from net.dns.answers import Answers, ForwardedQuery, Packets
from net.dns.forwarder import Upstream
from net.dns.limits import ClientState, Limits
from net.model import Counters

# recvmmsg(2) and sendmmsg(2), which Python's socket module lacks, transfer many datagrams per system call.
#
# A busy server then releases the GIL per batch instead of twice per datagram. Getting the GIL back can take a whole
# `sys.getswitchinterval()` each time.


DATAGRAMS_MAX = 32  # bounds how long a batch keeps other threads waiting
QUERY_BYTES_MAX = 2048
ANSWER_BYTES_MAX = 1232
_MSG_DONTWAIT = 0x40
_MSG_TRUNC = 0x20
_MSG_WAITFORONE = 0x10000
_ADDRESS_BYTES = 16  # struct sockaddr_in

_libc = ctypes.CDLL(None, use_errno=True)


class _Vector(ctypes.Structure):
    """Mirrors struct iovec."""

    _fields_ = (("base", ctypes.c_void_p), ("length", ctypes.c_size_t))


class _Header(ctypes.Structure):
    """Mirrors struct msghdr."""

    _fields_ = (
        ("name", ctypes.c_void_p),
        ("name_length", ctypes.c_uint32),
        ("vectors", ctypes.c_void_p),
        ("vector_count", ctypes.c_size_t),
        ("control", ctypes.c_void_p),
        ("control_length", ctypes.c_size_t),
        ("flags", ctypes.c_int),
    )


class _Message(ctypes.Structure):
    """Mirrors struct mmsghdr: a header and how many bytes were transferred."""

    _fields_ = (("header", _Header), ("length", ctypes.c_uint32))


class DatagramBatch:
    """Receives and sends batches of datagrams on an IPv4 socket. Not thread-safe.

    Each datagram has a slot of QUERY_BYTES_MAX in `data`. The caller overwrites the query with its answer, starting
    after the identifier that both share, and writes the answer's length into `answer_lengths`.
    """

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        count = DATAGRAMS_MAX
        self.data = mmap.mmap(-1, count * QUERY_BYTES_MAX, mmap.MAP_PRIVATE)  # slices are bytes, so usable as keys
        self._names = (ctypes.c_char * (count * _ADDRESS_BYTES))()
        names = ctypes.addressof(self._names)
        slots = ctypes.addressof(ctypes.c_char.from_buffer(self.data))
        self._incoming = (_Message * count)()
        self._in_vectors = (_Vector * count)()
        self._outgoing = (_Message * count)()
        self._out_vectors = (_Vector * count)()
        for messages, vectors in ((self._incoming, self._in_vectors), (self._outgoing, self._out_vectors)):
            for number, vector in enumerate(vectors):
                vector.base = slots + number * QUERY_BYTES_MAX
                vector.length = QUERY_BYTES_MAX
                _fill(messages[number], names + number * _ADDRESS_BYTES, ctypes.addressof(vector))
        self._received = memoryview(self._incoming).cast("B").cast("I")
        self.query_lengths = self._received[_LENGTH::_MESSAGE_WORDS]
        self.answer_lengths = memoryview(self._out_vectors).cast("B").cast("P")[1::2]
        self.senders = memoryview(self._names).cast("B").cast("I")[1 :: _ADDRESS_BYTES // 4]  # in network order
        self._outgoing_from = [ctypes.byref(outgoing) for outgoing in self._outgoing]

    def receive(self) -> int:
        """Waits for datagrams and returns their number, or 0 if the socket was shut down. Raises OSError."""
        count = _libc.recvmmsg(self._descriptor, self._incoming, DATAGRAMS_MAX, _MSG_WAITFORONE, None)
        if count < 0:
            code = ctypes.get_errno()
            raise OSError(code, os.strerror(code))
        if count == 1 and not self._received[_NAME_LENGTH]:
            return 0  # a datagram always has a sender
        return int(count)

    def query(self, number: int) -> bytes:
        """Returns the query in a slot, or b"" if it exceeds QUERY_BYTES_MAX."""
        if self._received[number * _MESSAGE_WORDS + _FLAGS] & _MSG_TRUNC:
            return b""
        start = number * QUERY_BYTES_MAX
        return self.data[start : start + self.query_lengths[number]]

    def sender_port(self, number: int) -> int:
        port: int = struct.unpack_from(">H", self._names, number * _ADDRESS_BYTES + 2)[0]
        return port

    def send(self, first: int, end: int) -> None:
        """Sends the answers of these slots, without waiting."""
        while first < end:
            sent_count = _libc.sendmmsg(self._descriptor, self._outgoing_from[first], end - first, _MSG_DONTWAIT)
            if sent_count > 0:
                first += sent_count
            elif ctypes.get_errno() != errno.EINTR:
                first += 1  # skip the rejected datagram; the others may have other destinations


def wake(datagrams: socket.socket) -> None:
    """Ends a `receive` in another thread once it has read all queued datagrams.

    Later ones go to another socket on the port, if there is one, since the kernel passes over a connected socket.
    """
    with contextlib.suppress(OSError):  # its address is gone
        datagrams.connect(datagrams.getsockname())
    try:
        datagrams.shutdown(socket.SHUT_RD)  # wakes the thread even if it reports an error
    except OSError as error:
        if error.errno != errno.ENOTCONN:
            raise


def _fill(message: _Message, name: int, vector: int) -> None:
    header = message.header
    header.name = name
    header.name_length = _ADDRESS_BYTES
    header.vectors = vector
    header.vector_count = 1


_MESSAGE_WORDS = ctypes.sizeof(_Message) // 4
_NAME_LENGTH = _Header.name_length.offset // 4  # the header comes first
_FLAGS = _Header.flags.offset // 4
_LENGTH = _Message.length.offset // 4


log = logging.getLogger(__name__)

FORWARDED_MAX = 1024  # in flight at a time, per socket
STOP_SECONDS_MAX = 5.0

# Takes a query, and the client's address and port.
Forward = Callable[[ForwardedQuery, tuple[str, int]], None]


class UdpService:
    """Serves one socket in a thread. Call `run` only once."""

    def __init__(self, socket: plain_socket.socket, answers: Answers, upstream: Upstream, counters: Counters) -> None:
        self._socket = socket
        self._answers = answers
        self._upstream = upstream
        self._counters = counters
        self._limits = Limits()
        self._forward_slots = threading.BoundedSemaphore(FORWARDED_MAX)
        self._error: OSError | None = None

    async def run(self) -> None:
        """Answers queries until cancelled. Raises OSError if the socket fails."""
        thread_ended = trio.Event()
        token = trio.lowlevel.current_trio_token()
        async with trio.open_nursery() as nursery:

            def forward(request: ForwardedQuery, sender: tuple[str, int]) -> None:
                if not thread_ended.is_set():
                    nursery.start_soon(self._forward, request, sender)

            def forward_in_trio(request: ForwardedQuery, sender: tuple[str, int]) -> None:
                token.run_sync_soon(forward, request, sender)

            def work() -> None:
                try:
                    self._answer_all(forward_in_trio)
                except OSError as error:
                    self._error = error
                except trio.RunFinishedError:
                    return
                token.run_sync_soon(thread_ended.set)

            thread = threading.Thread(target=work, name="names", daemon=True)
            thread.start()
            try:
                await thread_ended.wait()
            finally:
                wake(self._socket)
                thread.join(STOP_SECONDS_MAX)
                thread_ended.set()
            nursery.cancel_scope.cancel()
        if self._error is not None:
            raise self._error

    def _answer_all(self, forward_in_trio: Forward) -> None:
        batch = DatagramBatch(self._socket.fileno())
        limits = self._limits
        answers = self._answers
        clients = limits.clients
        data = batch.data
        senders = batch.senders
        query_lengths = batch.query_lengths
        answer_lengths = batch.answer_lengths
        while count := batch.receive():
            limits.refill(time.monotonic())
            self._counters.dns_query_count += count
            cache = answers.ready  # the cache of answers, which is replaced whenever a name changes
            first_unsent = 0
            for number in range(count):  # a cached answer needs no Python function call
                client = clients.get(senders[number])
                if client is None or client.cache is not cache:
                    client = self._refresh_client(senders[number])
                client.points -= 1  # takes one token from the client's rate-limit bucket
                offset = number * QUERY_BYTES_MAX + 2  # the offset after the identifier
                packets = client.packets.get(data[offset : offset + query_lengths[number] - 2])
                if packets is None or client.points < 0:
                    packets = self._build_answer(
                        batch.query(number), client, batch.sender_port(number), forward_in_trio
                    )
                    if packets is None:
                        batch.send(first_unsent, number)
                        first_unsent = number + 1
                        continue
                packet = packets[data[offset - 1] % len(packets)]
                size = len(packet)
                assert size + 2 <= ANSWER_BYTES_MAX
                data[offset : offset + size] = packet
                answer_lengths[number] = size + 2
            batch.send(first_unsent, count)

    def _refresh_client(self, sender: int) -> ClientState:
        client = self._limits.clients.get(sender)
        if client is None:
            client = self._limits.clients[sender] = ClientState(plain_socket.inet_ntoa(struct.pack("=I", sender)))
        client.cache, packets = self._answers.cache_for(client.address)
        client.packets = {} if packets is None else packets
        return client

    def _build_answer(self, data: bytes, client: ClientState, port: int, forward_in_trio: Forward) -> Packets | None:
        """Builds an uncached answer. Returns None if the query is dropped or forwarded."""
        if not self._limits.charge_uncached(client):
            self._counters.dns_refused_count += 1
            return None
        started_at = time.thread_time()
        try:
            result = self._answers.answer(data, client.address, port)
            if not isinstance(result, ForwardedQuery):
                return result
            if (cached := self._upstream.cached_answer(result)) is not None:
                return (_fit_to_datagram(result, cached)[2:],)
            if self._forward_slots.acquire(blocking=False):
                forward_in_trio(result, (client.address, port))
            else:
                self._counters.dns_refused_count += 1
        except trio.RunFinishedError:
            raise
        except Exception:
            log.exception("answer a name query from %s", client.address)
        finally:
            self._limits.charge_cpu(time.thread_time() - started_at)
        return None

    async def _forward(self, request: ForwardedQuery, sender: tuple[str, int]) -> None:
        try:
            answer = await self._upstream.ask(request, sender[0])
            self._socket.sendto(_fit_to_datagram(request, answer), plain_socket.MSG_DONTWAIT, sender)
        except OSError as error:
            log.debug("answer %s: %s", sender[0], error)
        except Exception:
            log.exception("pass a name query on for %s", sender[0])
        finally:
            self._forward_slots.release()


def _fit_to_datagram(request: ForwardedQuery, answer: bytes) -> bytes:
    bytes_max = request.query.udp_bytes_max
    return answer if len(answer) <= bytes_max else message.truncated(request.query, answer, bytes_max)
