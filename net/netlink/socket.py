"""Implements a minimal netlink client: attributes, requests, ACKs and dumps. pyroute2 serves only as a codec.

The formats are those of the kernel's `include/uapi/linux/netlink.h`. A request is processed synchronously in `send`, so
its reply is already queued when `send` returns. Calls block for microseconds, and a large nftables batch for some tens
of milliseconds. A socket is not thread-safe; callers must hold a lock.
"""

from __future__ import annotations

import errno
import os
import socket
import struct
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from net.errors import KernelError

NLM_F_REQUEST = 0x1
NLM_F_ACK = 0x4
NLM_F_ECHO = 0x8
NLM_F_DUMP = 0x300

NLM_F_REPLACE = 0x100
NLM_F_EXCL = 0x200
NLM_F_CREATE = 0x400
NLM_F_APPEND = 0x800
NLA_F_NESTED = 0x8000
NETLINK_ROUTE = 0
NETLINK_NETFILTER = 12

# The kernel puts the requester's port id in each notification, so this process can recognise its own changes.
own_port_ids: set[int] = set()

_HEADER = struct.Struct("=IHHII")
_ATTRIBUTE = struct.Struct("=HH")
_NLMSG_ERROR = 2
_NLMSG_DONE = 3

_NLM_F_CAPPED = 0x100
_NLM_F_ACK_TLVS = 0x200
_NLM_F_DUMP_INTR = 0x10
_SOL_NETLINK = 270
_NETLINK_CAP_ACK = 10
_NETLINK_EXT_ACK = 11
_NETLINK_GET_STRICT_CHK = 12

_SO_SNDBUFFORCE = 32
SO_RCVBUFFORCE = 33
_BUFFER_BYTES = 16 << 20
_RECEIVE_BYTES = 1 << 18
_REPLY_SECONDS_MAX = 10.0
_BATCH_MESSAGES_MAX = 400  # so that all ACKs of a batch fit in the receive buffer
_DUMP_ATTEMPTS_MAX = 5


class Request(NamedTuple):
    """Holds nlmsg_type (`kind`), the flags, the payload, and a description for error messages."""

    kind: int
    flags: int
    body: bytes
    description: str


class Reply(NamedTuple):
    kind: int
    body: bytes


def attribute(kind: int, value: bytes) -> bytes:
    return _ATTRIBUTE.pack(4 + len(value), kind) + value + b"\0" * (-len(value) % 4)


def nest(kind: int, *parts: bytes) -> bytes:
    return attribute(kind | NLA_F_NESTED, b"".join(parts))


def string(kind: int, value: str) -> bytes:
    return attribute(kind, value.encode() + b"\0")


def u8(kind: int, value: int) -> bytes:
    return attribute(kind, struct.pack("=B", value))


def u32(kind: int, value: int) -> bytes:
    return attribute(kind, struct.pack("=I", value & 0xFFFFFFFF))


def be32(kind: int, value: int) -> bytes:
    return attribute(kind, struct.pack(">I", value & 0xFFFFFFFF))


def attributes(data: bytes, start: int = 0) -> Iterator[tuple[int, bytes]]:
    """Yields the attributes of `data` from offset `start`, and stops at the first malformed one."""
    end = len(data)
    while start + 4 <= end:
        length, kind = _ATTRIBUTE.unpack_from(data, start)
        if length < 4 or start + length > end:
            return
        yield kind & 0x3FFF, data[start + 4 : start + length]
        start += (length + 3) & ~3


def attribute_map(data: bytes, start: int = 0) -> dict[int, bytes]:
    return dict(attributes(data, start))


def messages(data: bytes) -> Iterator[tuple[int, Reply, int]]:
    """Yields the sequence number, content and flags of each message in a datagram."""
    offset = 0
    while offset + _HEADER.size <= len(data):
        length, kind, flags, sequence, _ = _HEADER.unpack_from(data, offset)
        if length < _HEADER.size:
            return
        yield sequence, Reply(kind, data[offset + _HEADER.size : offset + length]), flags
        offset += (length + 3) & ~3


class Netlink:
    """Wraps a netlink socket in the network namespace of the thread that creates it."""

    def __init__(self, protocol: int) -> None:
        try:
            self._socket = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_CLOEXEC, protocol)
        except OSError as error:
            raise KernelError("open a netlink socket", error.errno or errno.EIO) from error
        self._sequence = 0
        try:
            self._socket.bind((0, 0))
            self._socket.settimeout(_REPLY_SECONDS_MAX)
            for option in (_NETLINK_CAP_ACK, _NETLINK_EXT_ACK, _NETLINK_GET_STRICT_CHK):
                self._socket.setsockopt(_SOL_NETLINK, option, 1)
            for option in (_SO_SNDBUFFORCE, SO_RCVBUFFORCE):
                self._socket.setsockopt(socket.SOL_SOCKET, option, _BUFFER_BYTES)
        except OSError as error:
            self._socket.close()
            raise KernelError("set up a netlink socket", error.errno or errno.EIO) from error
        self._port: int = self._socket.getsockname()[0]
        own_port_ids.add(self._port)

    def close(self) -> None:
        own_port_ids.discard(self._port)
        self._socket.close()

    def dup_fd(self) -> int:
        """Returns a duplicate of the socket's descriptor, which the caller closes."""
        return os.dup(self._socket.fileno())

    def __enter__(self) -> Netlink:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def execute(self, request: Request) -> None:
        """Sends one request and waits for the kernel's acknowledgement; raises KernelError."""
        for _, error in self.execute_all([request]):
            raise error

    def execute_all(self, requests: Sequence[Request]) -> list[tuple[Request, KernelError]]:
        """Sends requests in as few system calls as possible; returns each failed request with its error."""
        failures: list[tuple[Request, KernelError]] = []
        for start in range(0, len(requests), _BATCH_MESSAGES_MAX):
            chunk = requests[start : start + _BATCH_MESSAGES_MAX]
            first = self._sequence + 1
            parts = []
            for request in chunk:
                self._sequence += 1
                parts.append(self._pack(request, request.flags | NLM_F_REQUEST | NLM_F_ACK))
            self._send(b"".join(parts), chunk[0].description)
            failures.extend(self._acknowledgements(chunk, first))
        return failures

    def transaction(self, begin: Request, requests: Sequence[Request], end: Request | None) -> None:
        """Applies an nftables batch atomically. Raises KernelError for the first request that fails.

        Without `end`, the kernel checks the batch and then discards it."""
        if not requests:
            return
        parts = []
        by_sequence: dict[int, Request] = {}
        # Errors are always reported. Only the last request gets an ACK, since 20,000 would overflow the receive
        # buffer. Kernels before 6.10 do not acknowledge NFNL_MSG_BATCH_END.
        last = self._sequence + 1 + len(requests)
        for request in (begin, *requests, *([end] if end is not None else [])):
            self._sequence += 1
            by_sequence[self._sequence] = request
            flags = request.flags | NLM_F_REQUEST | (NLM_F_ACK if self._sequence == last else 0)
            parts.append(self._pack(request, flags))
        self._send(b"".join(parts), begin.description)
        first_error: KernelError | None = None
        while True:
            for sequence, reply, flags in self._receive(begin.description):
                if reply.kind != _NLMSG_ERROR or sequence not in by_sequence:
                    continue
                code, detail = _error_of(reply.body, flags)
                if code and first_error is None:
                    first_error = KernelError(by_sequence[sequence].description, code, detail)
                if sequence == last:
                    if first_error is not None:
                        raise first_error
                    return
            if first_error is not None:
                self._drain()
                raise first_error

    def dump(self, request: Request, replies_max: int | None = None) -> list[Reply]:
        """Returns the replies to a dump, or the first `replies_max`.

        Retries an interrupted dump (NLM_F_DUMP_INTR). The result of the last attempt may be inconsistent."""
        replies: list[Reply] = []
        for _ in range(_DUMP_ATTEMPTS_MAX):
            replies, consistent = self._dump_once(request, replies_max)
            if consistent:
                return replies
        return replies

    def get(self, request: Request) -> Reply | None:
        """Returns the reply to a request for one object, or None if the object does not exist."""
        self._sequence += 1
        self._send(self._pack(request, request.flags | NLM_F_REQUEST), request.description)
        while True:
            for sequence, reply, flags in self._receive(request.description):
                if sequence != self._sequence:
                    continue
                if reply.kind != _NLMSG_ERROR:
                    return reply
                code, detail = _error_of(reply.body, flags)
                if code in (errno.ENODEV, errno.ENOENT, errno.ESRCH):
                    return None
                raise KernelError(request.description, code, detail)

    def _pack(self, request: Request, flags: int) -> bytes:
        length = 16 + len(request.body)
        return _HEADER.pack(length, request.kind, flags, self._sequence, 0) + request.body + b"\0" * (-length % 4)

    def _send(self, data: bytes, description: str) -> None:
        try:
            self._socket.send(data)
        except OSError as error:
            raise KernelError(description, error.errno or errno.EIO) from error

    def _receive(self, description: str) -> list[tuple[int, Reply, int]]:
        try:
            data = self._socket.recv(_RECEIVE_BYTES)
        except OSError as error:
            raise KernelError(description, error.errno or errno.ETIMEDOUT, "no answer") from error
        return list(messages(data))

    def _acknowledgements(self, chunk: Sequence[Request], first: int) -> Iterator[tuple[Request, KernelError]]:
        pending_count = len(chunk)
        while pending_count:
            for sequence, reply, flags in self._receive(chunk[0].description):
                index = sequence - first
                if reply.kind != _NLMSG_ERROR or not 0 <= index < len(chunk):
                    continue
                pending_count -= 1
                code, detail = _error_of(reply.body, flags)
                if code:
                    yield chunk[index], KernelError(chunk[index].description, code, detail)

    def _dump_once(self, request: Request, replies_max: int | None) -> tuple[list[Reply], bool]:
        self._sequence += 1
        self._send(self._pack(request, request.flags | NLM_F_REQUEST | NLM_F_DUMP), request.description)
        replies: list[Reply] = []
        consistent = True
        while True:
            for sequence, reply, flags in self._receive(request.description):
                if sequence != self._sequence:
                    continue
                consistent = consistent and not flags & _NLM_F_DUMP_INTR
                if reply.kind == _NLMSG_DONE:
                    return replies, consistent
                if reply.kind == _NLMSG_ERROR:
                    code, detail = _error_of(reply.body, flags)
                    if code == errno.ENOENT:
                        return [], True
                    raise KernelError(request.description, code, detail)
                if replies_max is None or len(replies) < replies_max:
                    replies.append(reply)

    def _drain(self) -> None:
        self._socket.setblocking(False)
        try:
            while self._socket.recv(_RECEIVE_BYTES):
                pass
        except OSError:
            pass
        finally:
            self._socket.settimeout(_REPLY_SECONDS_MAX)


def _error_of(body: bytes, flags: int) -> tuple[int, str]:
    """Returns the errno (0 for success) and the extended ACK's message of an NLMSG_ERROR."""
    code = -struct.unpack_from("=i", body)[0]
    if not flags & _NLM_F_ACK_TLVS:
        return code, ""
    offset = 4 + 16
    if not flags & _NLM_F_CAPPED:
        offset = 4 + struct.unpack_from("=I", body, 4)[0]
    message = attribute_map(body, offset).get(1, b"")
    return code, message.rstrip(b"\0").decode(errors="replace")
