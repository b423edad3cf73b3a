"""The ways in which a host learns where its cluster is: DNS, a program, and multicast DNS."""

from __future__ import annotations

import contextlib
import ipaddress
import socket
from collections.abc import AsyncIterator, Sequence
from types import ModuleType

import trio

from proto.process.program_output import output_of

OUTPUT_BYTES_MAX = 64 << 10


class Discovery:
    """Nothing is cached: each call asks again."""

    async def resolve(self, name: str) -> list[str]:
        """All addresses of the name. Raises OSError."""
        try:
            found = await trio.socket.getaddrinfo(name, None, type=socket.SOCK_STREAM)
        except UnicodeError:
            raise OSError("it is not a valid name") from None
        return [str(place[0]) for *_, place in found]

    async def run(self, argv: Sequence[str]) -> bytes:
        """What the program prints. Raises OSError, and ValueError with words that follow its name."""
        return await output_of(argv, b"", OUTPUT_BYTES_MAX)

    async def ask_lan(self, address: str) -> list[tuple[str, int]]:
        """The join ports of all clusters on the LAN of this host's `address`; if it is empty, on all its LANs. Raises
        OSError where neither IPv4 nor IPv6 can be asked."""
        versions = [ipaddress.ip_address(address).version] if address else [4, 6]
        found: list[tuple[str, int]] = []
        errors: list[OSError] = []

        async def ask(version: int) -> None:
            try:
                found.extend(await trio.to_thread.run_sync(lambda: _mdns().ask(version, address)))
            except OSError as error:
                errors.append(error)

        async with trio.open_nursery() as nursery:
            for version in versions:
                nursery.start_soon(ask, version)
        if len(errors) == len(versions):
            raise errors[0]
        return found

    @contextlib.asynccontextmanager
    async def announced(self, node_id: str, address: str, port: int) -> AsyncIterator[None]:
        """Hosts on the LAN of `address` find this join port meanwhile. Raises OSError."""
        responder = await trio.to_thread.run_sync(lambda: _mdns().announce(node_id, address, port))
        try:
            yield
        finally:
            with trio.CancelScope(shield=True):
                await trio.to_thread.run_sync(responder.close)


def _mdns() -> ModuleType:
    from daemon.node.host import mdns  # few hosts need zeroconf

    return mdns
