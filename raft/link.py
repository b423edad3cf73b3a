"""Implements a TLS connection between two members, with frames of bounded size.

The socket is non-blocking. Sending a frame hands it straight to the kernel, before the turn's disk write and without
waking a task. A task is needed only to send the rest when the kernel's buffer is full.
"""

from __future__ import annotations

import contextlib
import logging
import socket
import ssl
import traceback
from collections import deque
from collections.abc import Iterator
from typing import Protocol

import trio

from raft.codec import LENGTH_BYTES, length_of
from raft.settings import RaftSettings

log = logging.getLogger(__name__)

READ_BYTES = 16384  # of a full TLS record (RFC 8446, 5.1)
SEND_BYTES = 256 * 1024  # frames joined into one TLS write
KEEPALIVE_IDLE_SECONDS = 5
KEEPALIVE_INTERVAL_SECONDS = 2
KEEPALIVE_PROBES = 3


class TlsSource(Protocol):
    """Provides this node's keys and trusted CAs. It is consulted for every connection, so they can be renewed."""

    def server_context(self) -> ssl.SSLContext:
        """Returns a context that requires a cluster certificate from the client."""
        ...

    def client_context(self) -> ssl.SSLContext:
        """Returns a context that presents this node's certificate and requires a cluster certificate."""
        ...

    def peer_node_id(self, certificate_der: bytes) -> str:
        """Returns the node id in a verified certificate. Raises ValueError if there is none."""
        ...


class TlsConnection:
    """Wraps an established TLS connection in one trio loop. Methods raise OSError if it breaks."""

    def __init__(self, connection: ssl.SSLSocket) -> None:
        self._connection = connection
        self._waiting: deque[bytes] = deque()
        self._begun = b""  # an unfinished write, which TLS requires to be retried with the same bytes
        self.waiting_bytes = 0

    def certificate_der(self) -> bytes:
        """Returns the peer's verified certificate. Raises ValueError if it presented none."""
        certificate = self._connection.getpeercert(binary_form=True)
        if not certificate:
            raise ValueError("the other end showed no certificate")
        return certificate

    def address(self) -> str:
        """Returns the other end's IP address."""
        return str(self._connection.getpeername()[0])

    def queue(self, content: bytes) -> None:
        """Queues bytes for `push` to send."""
        self._waiting.append(content)
        self.waiting_bytes += len(content)

    def push(self) -> bool:
        """Sends as much as possible without blocking. Returns whether the queue is empty."""
        while self._begun or self._waiting:
            if not self._begun:
                self._begun = self._take()
            try:
                self._connection.send(self._begun)
            except ssl.SSLWantWriteError:
                return False
            self.waiting_bytes -= len(self._begun)
            self._begun = b""
        return True

    async def drain(self) -> None:
        """Sends everything in the queue."""
        while not self.push():
            await trio.lowlevel.wait_writable(self._connection)

    def fileno(self) -> int:
        return self._connection.fileno()

    def read(self) -> bytes | None:
        """Returns one TLS record, None if none is complete, or empty bytes if the peer has closed the connection.

        OpenSSL does not read ahead, so the socket stays readable while there are more.
        """
        try:
            return self._connection.read(READ_BYTES)
        except ssl.SSLWantReadError:
            return None
        except ssl.SSLEOFError:
            return b""

    async def receive(self) -> bytes:
        """Waits until `read` has something."""
        while (arrived := self.read()) is None:
            await trio.lowlevel.wait_readable(self._connection)
        return arrived

    def close(self) -> None:
        """Closes the socket without a TLS shutdown. Waiting tasks get trio.ClosedResourceError. Safe to repeat."""
        if self._connection.fileno() >= 0:
            trio.lowlevel.notify_closing(self._connection)
            self._connection.close()

    def _take(self) -> bytes:
        taken = [self._waiting.popleft()]
        size = len(taken[0])
        while self._waiting and size + len(self._waiting[0]) <= SEND_BYTES:
            taken.append(self._waiting.popleft())
            size += len(taken[-1])
        return b"".join(taken) if len(taken) > 1 else taken[0]


async def tls_handshake(
    plain: trio.SocketStream, context: ssl.SSLContext, settings: RaftSettings, server_side: bool
) -> TlsConnection:
    """Takes over a TCP connection and performs the TLS handshake. The caller sets the timeout.

    On failure, closes the connection and raises OSError, which includes ssl.SSLError.
    """
    _tune_socket(plain, settings)
    raw = socket.socket(fileno=plain.socket.detach())
    try:
        raw.setblocking(False)
        connection = context.wrap_socket(raw, server_side=server_side, do_handshake_on_connect=False)
    except BaseException as error:
        raw.close()
        _close_unfinished(error)
        raise
    line = TlsConnection(connection)
    try:
        while True:
            try:
                connection.do_handshake()
            except ssl.SSLWantReadError:
                await trio.lowlevel.wait_readable(connection)
            except ssl.SSLWantWriteError:
                await trio.lowlevel.wait_writable(connection)
            else:
                return line
    except BaseException:
        line.close()
        raise


def _close_unfinished(error: BaseException) -> None:
    """Closes the socket that a failed `wrap_socket` leaks after a connection reset (CPython gh-113280).

    Only the traceback still refers to that socket.
    """
    for frame, _ in traceback.walk_tb(error.__traceback__):
        if isinstance(unfinished := frame.f_locals.get("self"), ssl.SSLSocket):
            unfinished.close()


def _tune_socket(stream: trio.SocketStream, settings: RaftSettings) -> None:
    """Configures the socket to send small frames at once, and to detect a dead peer within seconds."""
    stream.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    stream.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    stream.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, KEEPALIVE_IDLE_SECONDS)
    stream.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, KEEPALIVE_INTERVAL_SECONDS)
    stream.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPCNT, KEEPALIVE_PROBES)
    stream.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, settings.connection_silence_ms_max)


class Frames:
    """Splits incoming bytes into frames."""

    def __init__(self, frame_bytes_max: int) -> None:
        self._frame_bytes_max = frame_bytes_max
        self._pieces: list[bytes] = []
        self._missing_bytes = LENGTH_BYTES

    def add(self, arrived: bytes) -> list[bytes]:
        """Returns the contents of the frames that these bytes complete. Raises ValueError for an invalid length."""
        self._pieces.append(arrived)
        self._missing_bytes -= len(arrived)
        if self._missing_bytes > 0:
            return []
        content = b"".join(self._pieces)
        taken, position = self._cut(content)
        rest = content[position:]
        self._pieces, self._missing_bytes = [rest] if rest else [], self._wanted(rest) - len(rest)
        return taken

    def _cut(self, content: bytes) -> tuple[list[bytes], int]:
        taken: list[bytes] = []
        position = 0
        size = len(content)
        while size - position >= LENGTH_BYTES:
            begin = position + LENGTH_BYTES
            end = begin + length_of(content[position:begin], self._frame_bytes_max)
            if size < end:
                break
            taken.append(content[begin:end])
            position = end
        return taken, position

    def _wanted(self, content: bytes) -> int:
        if len(content) < LENGTH_BYTES:
            return LENGTH_BYTES
        return LENGTH_BYTES + length_of(content[:LENGTH_BYTES], self._frame_bytes_max)


@contextlib.contextmanager
def closing(line: TlsConnection) -> Iterator[TlsConnection]:
    """Closes the socket on exit, without a TLS shutdown."""
    try:
        yield line
    finally:
        line.close()
