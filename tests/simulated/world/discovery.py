"""Stands for `daemon.node.host.discovery.Discovery`: one DNS and one LAN for all simulated hosts."""

from __future__ import annotations

import contextlib
import errno
import socket
from collections.abc import AsyncIterator, Sequence
from typing import TYPE_CHECKING

import trio

from tests.simulated.world.wires.sockets import error_of

if TYPE_CHECKING:
    from tests.simulated.world.host import Host


class SimulatedDiscovery:
    """Tests fill `links.names` and `links.programs`."""

    def __init__(self, host: Host) -> None:
        self._host = host
        self._links = host.links

    async def resolve(self, name: str) -> list[str]:
        await trio.sleep(0.01)
        if name not in self._links.names:
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return list(self._links.names[name])

    async def run(self, argv: Sequence[str]) -> bytes:
        await trio.sleep(0.01)
        if argv[0] not in self._links.programs:
            raise error_of(errno.ENOENT)
        if (printed := self._links.programs[argv[0]]) is None:
            await trio.sleep_forever()
        return printed

    async def ask_lan(self, address: str) -> list[tuple[str, int]]:
        await trio.sleep(1.5)
        near = (host for host in self._links.announced if host.daemon_runs and self._links.passes(host, self._host))
        return [self._links.announced[host] for host in near]

    @contextlib.asynccontextmanager
    async def announced(self, node_id: str, address: str, port: int) -> AsyncIterator[None]:
        self._links.announced[self._host] = (address, port)
        try:
            yield
        finally:
            self._links.announced.pop(self._host, None)
