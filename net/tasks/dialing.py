"""Opens TCP connections from inside another network namespace."""

from __future__ import annotations

import os
import socket
from collections.abc import Sequence
from functools import partial
from pathlib import Path

import trio

from net.errors import NetworkError
from net.netlink.namespaces import within_namespace

CONNECT_S_MAX = 10.0


async def dial(namespace: Path, addresses: Sequence[str], port: int) -> trio.SocketStream:
    """Connects from the network namespace to the first of `addresses` that accepts. Raises NetworkError.

    A socket stays in the namespace where it was created (network_namespaces(7)). So a short-lived thread enters it only
    to create the socket, and trio's reusable threads never do.
    """
    reasons = []
    for address in addresses:
        family = socket.AF_INET6 if ":" in address else socket.AF_INET
        make = partial(socket.socket, family, socket.SOCK_STREAM | socket.SOCK_CLOEXEC)
        try:
            connection = trio.socket.from_stdlib_socket(
                await trio.to_thread.run_sync(within_namespace, namespace, make)
            )
        except OSError as error:
            raise NetworkError(f"the namespace {namespace} cannot be entered: {error.strerror or error}") from error
        try:
            with trio.move_on_after(CONNECT_S_MAX):
                await connection.connect((address, port))
                return trio.SocketStream(connection)
            reasons.append(f"{address} does not answer within {CONNECT_S_MAX:.0f} s")
        except OSError as error:
            reasons.append(f"{address}: {os.strerror(error.errno).lower() if error.errno else error}")
        except BaseException:
            connection.close()
            raise
        connection.close()
    raise NetworkError("; ".join(reasons))


async def connect_within(process_id: int, address: str, port: int) -> trio.SocketStream:
    """Connects to a port from within a process's network namespace. Raises OSError.

    Such a connection bypasses policies, load balancing and other hosts. As in `dial`, a short-lived thread enters the
    namespace only to create the socket.
    """
    path = Path(f"/proc/{process_id}/ns/net")
    connection = trio.socket.from_stdlib_socket(await trio.to_thread.run_sync(within_namespace, path, _open))
    try:
        await connection.connect((address, port))
    except BaseException:
        connection.close()
        raise
    return trio.SocketStream(connection)


def _open() -> socket.socket:
    new_socket = socket.socket(socket.AF_INET, socket.SOCK_STREAM | socket.SOCK_CLOEXEC)
    new_socket.setblocking(False)
    return new_socket
