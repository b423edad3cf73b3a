"""Finds a host's cluster through DNS, an external program or multicast DNS.

The "join port" is the TCP port on which a voter admits new hosts.
"""

from __future__ import annotations

import contextlib
import ipaddress
import socket
from collections.abc import AsyncIterator, Sequence
from typing import TYPE_CHECKING

import trio

from proto.process.program_output import output_of

if TYPE_CHECKING:
    from zeroconf import Zeroconf

OUTPUT_BYTES_MAX = 64 << 10


class Discovery:
    """Looks up the addresses at which a host can join a cluster. Nothing is cached."""

    async def resolve(self, name: str) -> list[str]:
        """Returns all addresses of `name`. Raises OSError."""
        try:
            results = await trio.socket.getaddrinfo(name, None, type=socket.SOCK_STREAM)
        except UnicodeError:
            raise OSError("it is not a valid name") from None
        return [str(socket_address[0]) for *_, socket_address in results]

    async def run(self, argv: Sequence[str]) -> bytes:
        """Returns the program's output.

        Raises OSError, or ValueError with a message to put after the program's name.
        """
        return await output_of(argv, b"", OUTPUT_BYTES_MAX)

    async def ask_lan(self, address: str) -> list[tuple[str, int]]:
        """Returns the join ports of all clusters on the LAN of this host's `address`, or on all LANs if it is empty.

        Raises OSError if no IP version can be queried.
        """
        versions = [ipaddress.ip_address(address).version] if address else [4, 6]
        join_ports: list[tuple[str, int]] = []
        errors: list[OSError] = []

        async def ask(version: int) -> None:
            try:
                join_ports.extend(await trio.to_thread.run_sync(_query_join_ports, version, address))
            except OSError as error:
                errors.append(error)

        async with trio.open_nursery() as nursery:
            for version in versions:
                nursery.start_soon(ask, version)
        if len(errors) == len(versions):
            raise errors[0]
        return join_ports

    @contextlib.asynccontextmanager
    async def announced(self, node_id: str, address: str, port: int) -> AsyncIterator[None]:
        """Announces this join port on the LAN of `address` while the block runs. Raises OSError."""
        responder = await trio.to_thread.run_sync(_announce, node_id, address, port)
        try:
            yield
        finally:
            with trio.CancelScope(shield=True):
                await trio.to_thread.run_sync(responder.close)


# Few hosts need zeroconf, so these import it on first use, in their thread.
def _query_join_ports(version: int, address: str) -> list[tuple[str, int]]:
    from daemon.node.host import mdns

    return mdns.query_join_ports(version, address)


def _announce(node_id: str, address: str, port: int) -> Zeroconf:
    from daemon.node.host import mdns

    return mdns.announce(node_id, address, port)
