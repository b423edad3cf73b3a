"""Implements a TLS connection between two Raft members, with frames of bounded size.

The socket is non-blocking. Sending a frame hands it straight to the kernel, so it is in flight while Raft writes to
disk, and no trio task has to wake up. A task is needed only to send the rest when the kernel's buffer is full.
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

READ_BYTES = 16384  # the size of a full TLS record (RFC 8446, 5.1)
SEND_BYTES = 256 * 1024  # frames are joined into TLS writes of about this size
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
        self._send_queue: deque[bytes] = deque()
        self._unfinished_write = b""  # an unfinished write, which TLS requires to be retried with the same bytes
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
        self._send_queue.append(content)
        self.waiting_bytes += len(content)

    def push(self) -> bool:
        """Sends as much as possible without blocking. Returns whether the queue is empty."""
        while self._unfinished_write or self._send_queue:
            if not self._unfinished_write:
                self._unfinished_write = self._next_write()
            try:
                self._connection.send(self._unfinished_write)
            except ssl.SSLWantWriteError:
                return False
            self.waiting_bytes -= len(self._unfinished_write)
            self._unfinished_write = b""
        return True

    async def drain(self) -> None:
        """Sends everything in the queue."""
        while not self.push():
            await trio.lowlevel.wait_writable(self._connection)

    def fileno(self) -> int:
        return self._connection.fileno()

    def read(self) -> bytes | None:
        """Returns one TLS record, None if none is complete, or empty bytes if the peer has closed the connection.

        OpenSSL does not read ahead, so the socket stays readable while there are more records.
        """
        try:
            return self._connection.read(READ_BYTES)
        except ssl.SSLWantReadError:
            return None
        except ssl.SSLEOFError:
            return b""

    async def receive(self) -> bytes:
        """Waits until `read` returns bytes, and returns them."""
        while (record := self.read()) is None:
            await trio.lowlevel.wait_readable(self._connection)
        return record

    def close(self) -> None:
        """Closes the socket without a TLS shutdown. Waiting tasks get trio.ClosedResourceError. Safe to repeat."""
        if self._connection.fileno() >= 0:
            trio.lowlevel.notify_closing(self._connection)
            self._connection.close()

    def _next_write(self) -> bytes:
        frames = [self._send_queue.popleft()]
        size = len(frames[0])
        while self._send_queue and size + len(self._send_queue[0]) <= SEND_BYTES:
            frames.append(self._send_queue.popleft())
            size += len(frames[-1])
        return b"".join(frames) if len(frames) > 1 else frames[0]


async def tls_handshake(
    stream: trio.SocketStream, context: ssl.SSLContext, settings: RaftSettings, server_side: bool
) -> TlsConnection:
    """Takes over a TCP connection and performs the TLS handshake. The caller sets the timeout.

    On failure, closes the connection and raises OSError, which includes ssl.SSLError.
    """
    _tune_socket(stream, settings)
    raw_socket = socket.socket(fileno=stream.socket.detach())
    try:
        raw_socket.setblocking(False)
        connection = context.wrap_socket(raw_socket, server_side=server_side, do_handshake_on_connect=False)
    except BaseException as error:
        raw_socket.close()
        _close_leaked_socket(error)
        raise
    tls_connection = TlsConnection(connection)
    try:
        while True:
            try:
                connection.do_handshake()
            except ssl.SSLWantReadError:
                await trio.lowlevel.wait_readable(connection)
            except ssl.SSLWantWriteError:
                await trio.lowlevel.wait_writable(connection)
            else:
                return tls_connection
    except BaseException:
        tls_connection.close()
        raise


def _close_leaked_socket(error: BaseException) -> None:
    """Closes the socket that a failed `wrap_socket` leaks after a connection reset (CPython gh-113280).

    Only the traceback still refers to that socket.
    """
    for frame, _ in traceback.walk_tb(error.__traceback__):
        if isinstance(leaked_socket := frame.f_locals.get("self"), ssl.SSLSocket):
            leaked_socket.close()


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

    def add(self, data: bytes) -> list[bytes]:
        """Returns the contents of the frames that these bytes complete. Raises ValueError for an invalid length."""
        self._pieces.append(data)
        self._missing_bytes -= len(data)
        if self._missing_bytes > 0:
            return []
        content = b"".join(self._pieces)
        frames, position = self._split(content)
        rest = content[position:]
        self._missing_bytes = self._needed_bytes(rest) - len(rest)
        self._pieces = [rest] if rest else []
        return frames

    def _split(self, content: bytes) -> tuple[list[bytes], int]:
        """Returns the contents of the complete frames, and the offset at which the rest begins."""
        frames: list[bytes] = []
        position = 0
        size = len(content)
        while size - position >= LENGTH_BYTES:
            start = position + LENGTH_BYTES
            end = start + length_of(content[position:start], self._frame_bytes_max)
            if size < end:
                break
            frames.append(content[start:end])
            position = end
        return frames, position

    def _needed_bytes(self, content: bytes) -> int:
        """Returns the full size of the frame that `content` begins, or of its length prefix if that is incomplete."""
        if len(content) < LENGTH_BYTES:
            return LENGTH_BYTES
        return LENGTH_BYTES + length_of(content[:LENGTH_BYTES], self._frame_bytes_max)


@contextlib.contextmanager
def closing(connection: TlsConnection) -> Iterator[TlsConnection]:
    """Closes the socket on exit, without a TLS shutdown."""
    try:
        yield connection
    finally:
        connection.close()
