"""Makes test connections and DNS queries from a task's network namespace, each with a timeout."""

from __future__ import annotations

import errno
import os
import socket as plain_socket
import struct
from collections.abc import Callable
from pathlib import Path

import trio
import trio.lowlevel

from net.addresses import GATEWAY_ADDRESS
from net.dns import messages as message
from net.netlink.namespaces import within_namespace
from proto.doctor_pb2 import ConnectResult, NameAnswer

CONNECT_SECONDS_MAX = 1.5
NAME_SECONDS_MAX = 1.5
NAME_ATTEMPTS = 2
UDP_SECONDS = 0.3  # a refusal (ICMP) would arrive within this time
_CODES = {0: "NOERROR", 1: "FORMERR", 2: "SERVFAIL", 3: "NXDOMAIN", 4: "NOTIMP", 5: "REFUSED"}
_ERROR_MESSAGES = {
    errno.ECONNREFUSED: "refused",
    errno.ENETUNREACH: "no route",
    errno.EHOSTUNREACH: "host unreachable",
    errno.EACCES: "not allowed",
    errno.ECONNRESET: "reset",
    errno.ENETDOWN: "the interface is down",
}


async def connect(namespace: Path | None, protocol: str, address: str, port: int) -> ConnectResult:
    """Tries to connect from a namespace, or from the host if it is None. Closes the connection at once."""
    result = ConnectResult(address=address, port=port)
    kind = plain_socket.SOCK_DGRAM if protocol == "udp" else plain_socket.SOCK_STREAM
    started_at = trio.current_time()
    try:
        with await _open(namespace, address, kind) as socket:
            with trio.move_on_after(CONNECT_SECONDS_MAX) as scope:
                await socket.connect((address, port))
                if protocol == "udp":
                    await _wait_for_refusal(socket)
            result.connected = not scope.cancelled_caught
            result.error = "no answer" if scope.cancelled_caught else ""
    except OSError as error:
        result.error = _ERROR_MESSAGES.get(error.errno or 0) or os.strerror(error.errno or errno.EIO).lower()
    result.seconds = trio.current_time() - started_at
    return result


async def resolve(namespace: Path | None, name: str) -> NameAnswer:
    """Queries this host's name server for IPv4 addresses, as a task would. `code` is empty if there is no answer."""
    result = NameAnswer(server=GATEWAY_ADDRESS)
    for _ in range(NAME_ATTEMPTS):
        identifier = int.from_bytes(os.urandom(2), "big")
        query = message.write_query(identifier, name, message.TYPE_A)
        try:
            with await _open(namespace, GATEWAY_ADDRESS, plain_socket.SOCK_DGRAM) as socket:
                with trio.move_on_after(NAME_SECONDS_MAX / NAME_ATTEMPTS):
                    await socket.connect((GATEWAY_ADDRESS, 53))
                    await socket.send(query)
                    data = await socket.recv(message.MESSAGE_BYTES_MAX)
                    result.code = _CODES.get(data[3] & 15, str(data[3] & 15))
                    result.addresses.extend(_addresses(data))
                    return result
        except (OSError, IndexError, message.MalformedMessage):
            continue
    return result


async def _wait_for_refusal(socket: trio.socket.SocketType) -> None:
    await socket.send(b"")
    with trio.move_on_after(UDP_SECONDS):
        await socket.recv(1)


async def _open(namespace: Path | None, address: str, kind: int) -> trio.socket.SocketType:
    family = plain_socket.AF_INET6 if ":" in address else plain_socket.AF_INET

    def new_socket() -> plain_socket.socket:
        return plain_socket.socket(family, kind | plain_socket.SOCK_CLOEXEC)

    if namespace is None:
        return trio.socket.from_stdlib_socket(new_socket())
    socket_factory: Callable[[], plain_socket.socket] = new_socket
    return trio.socket.from_stdlib_socket(await trio.to_thread.run_sync(within_namespace, namespace, socket_factory))


def _addresses(data: bytes) -> list[str]:
    """Returns the IPv4 addresses in the answer section. Raises MalformedMessage."""
    _, _, questions, answers, _, _ = struct.unpack_from(">HHHHHH", data)
    offset = 12
    addresses = []
    for _ in range(questions):
        offset = message.read_name(data, offset)[1] + 4
    for _ in range(answers):
        offset, kind, _, _ = message.skip_record(data, offset)
        if kind == message.TYPE_A:
            addresses.append(plain_socket.inet_ntoa(data[offset - 4 : offset]))
    return addresses


async def answers(server: str, seconds_max: float) -> bool:
    """Returns whether a name server gives any response to a query for the root's name servers."""
    identifier = int.from_bytes(os.urandom(2), "big")
    for _ in range(NAME_ATTEMPTS):
        with trio.move_on_after(seconds_max / NAME_ATTEMPTS):
            try:
                with await _open(None, server, plain_socket.SOCK_DGRAM) as socket:
                    await socket.connect((server, 53))
                    await socket.send(message.write_query(identifier, ".", 2))
                    data = await socket.recv(message.MESSAGE_BYTES_MAX)
                    if data[:2] == identifier.to_bytes(2, "big"):
                        return True
            except OSError:
                await trio.lowlevel.checkpoint()
    return False
