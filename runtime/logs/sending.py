"""Sends encoded log lines to a receiver over sockets, TLS or HTTP.

Each task has its own sender. `send` returns once the lines are delivered, as far as the protocol can tell: Fluentd and
OTLP acknowledge them, journald's local socket accepts them, and syslog confirms nothing. OSError means retry.

In a `Receiver`, `words` holds the values of the tag template, `own` says whether the receiver may be on this host, and
`closed` lists further CIDRs that are forbidden if it may not.
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import http.client
import os
import secrets
import socket
import ssl
import urllib.parse
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from typing import Protocol, TypeVar

import trio

from proto.host_pb2 import LogLine
from proto.process.own_addresses import reaches_this_host
from proto.process.tls import client_context
from proto.rules import log_receivers
from proto.rules.addresses import is_in, is_metadata
from runtime.logs import encoders as log_encoders
from runtime.logs.receivers import Receiver

Result = TypeVar("Result")

HTTP_S_MAX = 10.0
HTTP_THREADS_MAX = 4
ANSWER_BYTES_MAX = 64 * 1024
_SEALS = fcntl.F_SEAL_SHRINK | fcntl.F_SEAL_GROW | fcntl.F_SEAL_WRITE | fcntl.F_SEAL_SEAL
_RETRIED_STATUSES = (408, 429, 502, 503, 504)  # those that the OTLP specification retries, plus 408


class Sender(Protocol):
    async def send(self, lines: Sequence[LogLine]) -> None: ...
    async def close(self) -> None: ...


def sender_to(receiver: Receiver, http_limiter: trio.CapacityLimiter) -> Sender:
    if receiver.driver == "otlp":
        return _Otlp(receiver, http_limiter)
    if receiver.driver == "fluentd":
        return _FluentdForward(receiver)
    if receiver.driver == "syslog" and receiver.address.scheme in ("tcp", "tcp+tls"):
        return _SyslogStream(receiver)
    return _Datagrams(receiver)


async def _hosts(receiver: Receiver) -> list[str]:
    """Returns the hosts to connect to.

    If the receiver must not be on this host, returns the checked addresses, since the name could resolve differently a
    moment later. Raises OSError.
    """
    address = receiver.address
    if receiver.own:
        return [address.host]
    address_infos = await trio.socket.getaddrinfo(address.host, address.port, type=socket.SOCK_STREAM)
    hosts = [str(info[4][0]) for info in address_infos]
    for host in hosts:
        if is_metadata(host) or is_in(host, receiver.closed) or reaches_this_host(host):
            raise OSError(
                f"{host} belongs to this host; run `fairway allow log-receiver {address}` and restart the service"
            )
    return hosts


async def _first_that_works(receiver: Receiver, use: Callable[[str], Awaitable[Result]]) -> Result:
    *others, last = await _hosts(receiver)
    for host in others:
        with contextlib.suppress(OSError):
            return await use(host)
    return await use(last)


def _syslog(receiver: Receiver, line: LogLine) -> bytes:
    local = receiver.address.scheme == "unix" and "syslog-format" not in receiver.options
    encode = log_encoders.syslog_local if local else log_encoders.syslog
    return encode(line, receiver.tag, receiver.words, receiver.options.get("syslog-facility", ""))


class _Datagrams:
    """Sends to journald, or to syslog over UDP or a Unix socket."""

    def __init__(self, receiver: Receiver) -> None:
        self._receiver = receiver
        self._socket: trio.socket.SocketType | None = None

    async def send(self, lines: Sequence[LogLine]) -> None:
        if self._socket is None:
            self._socket = await self._connect()
        journald = self._receiver.driver == "journald"
        for line in lines:
            if journald:
                data = log_encoders.journald(line, self._receiver.tag, self._receiver.words)
            else:
                data = _syslog(self._receiver, line)
            try:
                await self._socket.send(data)
            except OSError as error:
                if not journald or error.errno not in (errno.EMSGSIZE, errno.ENOBUFS):
                    raise
                await self._send_file(data)

    async def close(self) -> None:
        if self._socket is not None:
            self._socket.close()
            self._socket = None

    async def _connect(self) -> trio.socket.SocketType:
        address = self._receiver.address
        family: int = socket.AF_UNIX
        target: object = address.path
        if address.scheme == "udp":
            host, *_ = await _hosts(self._receiver)
            address_infos = await trio.socket.getaddrinfo(host, address.port, type=socket.SOCK_DGRAM)
            family = address_infos[0][0]
            target = address_infos[0][4]
        channel = trio.socket.socket(family, socket.SOCK_DGRAM)
        try:
            await channel.connect(target)
        except BaseException:
            channel.close()
            raise
        return channel

    async def _send_file(self, data: bytes) -> None:
        """Passes an entry that is too large for a datagram to journald as a sealed memfd."""
        assert self._socket is not None
        file = os.memfd_create("fairway-log", os.MFD_ALLOW_SEALING | os.MFD_CLOEXEC)
        try:
            view = memoryview(data)
            while view:
                view = view[os.write(file, view) :]
            fcntl.fcntl(file, fcntl.F_ADD_SEALS, _SEALS)
            rights = file.to_bytes(4, "little")
            await self._socket.sendmsg([b""], [(socket.SOL_SOCKET, socket.SCM_RIGHTS, rights)])
        finally:
            os.close(file)


class _Stream:
    """Connects to the receiver on first use."""

    def __init__(self, receiver: Receiver) -> None:
        self._receiver = receiver
        self._stream: trio.abc.Stream | None = None

    async def close(self) -> None:
        stream = self._stream
        self._stream = None
        if stream is not None:
            await trio.aclose_forcefully(stream)

    async def _write(self, data: bytes) -> trio.abc.Stream:
        if self._stream is None:
            self._stream = await self._connect()
        try:
            await self._stream.send_all(data)
        except (trio.BrokenResourceError, trio.ClosedResourceError) as error:
            raise OSError(f"the connection broke: {error.__cause__ or error}") from error
        return self._stream

    async def _connect(self) -> trio.abc.Stream:
        address = self._receiver.address
        if address.scheme == "unix":
            return await trio.open_unix_socket(address.path)
        stream = await _first_that_works(self._receiver, partial(trio.open_tcp_stream, port=address.port))
        if address.scheme != "tcp+tls":
            return stream
        tls_stream = trio.SSLStream(stream, _tls(self._receiver.options), server_hostname=address.host)
        try:
            await tls_stream.do_handshake()
        except (trio.BrokenResourceError, trio.ClosedResourceError) as error:
            await trio.aclose_forcefully(stream)
            raise OSError(f"no TLS with {address}: {error.__cause__ or error}") from error
        except BaseException:
            await trio.aclose_forcefully(stream)
            raise
        return tls_stream


class _SyslogStream(_Stream):
    async def send(self, lines: Sequence[LogLine]) -> None:
        await self._drop_if_closed()
        await self._write(b"".join(log_encoders.octet_counted(_syslog(self._receiver, line)) for line in lines))

    async def _drop_if_closed(self) -> None:
        """Drops a connection that the receiver has closed, since syslog would lose further lines silently."""
        if self._stream is None:
            return
        ended = False
        with trio.move_on_after(0.001):  # normally there is nothing to read
            try:
                ended = not await self._stream.receive_some(1)
            except (trio.BrokenResourceError, trio.ClosedResourceError):
                ended = True
        if ended:
            await self.close()


class _FluentdForward(_Stream):
    async def send(self, lines: Sequence[LogLine]) -> None:
        chunk = secrets.token_urlsafe(12)
        stream = await self._write(log_encoders.forward(lines, self._receiver.tag, self._receiver.words, chunk))
        answer = b""
        while len(answer) < log_encoders.acknowledgement_bytes(chunk):
            try:
                data = await stream.receive_some(ANSWER_BYTES_MAX)
            except (trio.BrokenResourceError, trio.ClosedResourceError) as error:
                raise OSError(f"the connection broke: {error.__cause__ or error}") from error
            if not data:
                raise OSError("the receiver closed the connection without an acknowledgement")
            answer += data
        if not log_encoders.acknowledges(answer, chunk):
            raise OSError(f"the receiver acknowledged something else: {answer[:80]!r}")


class _Otlp:
    def __init__(self, receiver: Receiver, limiter: trio.CapacityLimiter) -> None:
        self._receiver = receiver
        self._limiter = limiter

    async def send(self, lines: Sequence[LogLine]) -> None:
        body = log_encoders.otlp_request(lines, self._receiver.words)

        async def post(host: str) -> None:
            await trio.to_thread.run_sync(self._post, body, host, limiter=self._limiter, abandon_on_cancel=True)

        await _first_that_works(self._receiver, post)

    async def close(self) -> None:
        """Does nothing, since each request has its own connection."""

    def _post(self, body: bytes, host: str) -> None:
        address = self._receiver.address
        options = self._receiver.options
        headers = {**log_receivers.headers_of(options), "Content-Type": "application/x-protobuf"}
        connection: http.client.HTTPConnection
        context = None
        if address.scheme == "https":
            context = client_context(ca_file=options.get("otlp-ca-cert", ""))
            connection = http.client.HTTPSConnection(address.host, address.port, timeout=HTTP_S_MAX, context=context)
        else:
            connection = http.client.HTTPConnection(address.host, address.port, timeout=HTTP_S_MAX)
        try:
            connection.sock = socket.create_connection((host, address.port), HTTP_S_MAX)
            connection.sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            if context is not None:
                connection.sock = context.wrap_socket(connection.sock, server_hostname=address.host)
            connection.request("POST", urllib.parse.quote(address.path), body, headers)
            response = connection.getresponse()
            text = response.read(ANSWER_BYTES_MAX)
        except http.client.HTTPException as error:
            raise OSError(f"{address} does not speak HTTP: {error!r}") from error
        finally:
            connection.close()
        if response.status >= 300:
            cause = f"{address} answered {response.status} {response.reason}: {text[:200].decode(errors='replace')}"
            raise OSError(cause) if response.status in _RETRIED_STATUSES else Rejected(cause)


class Rejected(Exception):
    """Raised when the receiver rejects lines permanently, so they are not retried."""


def _tls(options: Mapping[str, str]) -> ssl.SSLContext:
    """Builds the TLS context for syslog. Raises OSError, including ssl.SSLError, for a missing or invalid file."""
    context = client_context(ca_file=options.get("syslog-tls-ca-cert", ""))
    if certificate := options.get("syslog-tls-cert"):
        context.load_cert_chain(certificate, options.get("syslog-tls-key") or None)
    if options.get("syslog-tls-skip-verify") == "true":
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    return context
