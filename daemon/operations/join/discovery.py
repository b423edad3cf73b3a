"""Resolves `[join] addresses` to a join port of the token's cluster, without sending anything secret.

An entry of that list is an address, a DNS name, `lan` (mDNS), or a program that prints addresses. An endpoint is a
HOST:PORT to which an entry resolves.
"""

from __future__ import annotations

import random
from collections.abc import Awaitable, Callable, Sequence

import trio

from daemon.node.config.checks import address_error
from daemon.node.config.sections import Config
from daemon.node.errors import Kind, Refused
from daemon.node.host.discovery import Discovery
from proto.rules.addresses import host_port_text, split_host_port
from proto.rules.join_addresses import LAN, PROGRAM_PREFIX, command_of

ENDPOINTS_MAX = 64  # per entry and round; a longer list is sampled anew each time
LOOK_UP_S_MAX = 30.0  # per entry
HEAD_START_S = 0.3  # how long an endpoint gets before the next one is tried in parallel


class Finder:
    """Runs one search. `problems` says why each entry or endpoint failed."""

    def __init__(self, config: Config, discovery: Discovery) -> None:
        self.problems: list[Refused] = []
        self._config = config
        self._discovery = discovery

    async def find(self, greet: Callable[[str], Awaitable[object]], fallbacks: Sequence[str]) -> str | None:
        """Returns the first HOST:PORT for which `greet` raises no Refused.

        Entries are resolved concurrently, so one that hangs delays no other. The endpoints in `fallbacks` are tried, in
        that order, only if no other answers.
        """
        answering_endpoints: list[str] = []
        resolved_endpoints: set[str] = set()

        async def try_endpoint(endpoint: str, failed: trio.Event) -> None:
            try:
                await greet(endpoint)
            except Refused as refused:
                self.problems.append(refused)
                failed.set()
            else:
                answering_endpoints.append(endpoint)
                search.cancel()

        async def try_endpoints(endpoints: Sequence[str]) -> None:
            async with trio.open_nursery() as attempts:
                for endpoint in endpoints:
                    failed = trio.Event()
                    attempts.start_soon(try_endpoint, endpoint, failed)
                    with trio.move_on_after(HEAD_START_S):
                        await failed.wait()

        async def try_entry(entry: str) -> None:
            endpoints = [endpoint for endpoint in await self._endpoints(entry) if endpoint not in resolved_endpoints]
            resolved_endpoints.update(endpoints)
            await try_endpoints([endpoint for endpoint in endpoints if endpoint not in fallbacks])

        with trio.CancelScope() as search:
            async with trio.open_nursery() as entries:
                for entry in self._config.join.addresses:
                    entries.start_soon(try_entry, entry)
            await try_endpoints([endpoint for endpoint in fallbacks if endpoint in resolved_endpoints])
        return answering_endpoints[0] if answering_endpoints else None

    async def _endpoints(self, entry: str) -> list[str]:
        """Returns an entry's endpoints in random order, so that many hosts spread over the voters."""
        endpoints: set[tuple[str, int]] = set()
        with trio.move_on_after(LOOK_UP_S_MAX) as limit:
            if entry == LAN:
                endpoints.update(await self._on_lan())
            else:
                names = await self._run_program(entry) if entry.startswith(PROGRAM_PREFIX) else [entry]
                for text in _sample(names):
                    endpoints.update(await self._resolve(*split_host_port(text, self._config.join.port)))
        if limit.cancelled_caught:
            self._add_problem(f"{_display_name(entry)} gave no answer within {LOOK_UP_S_MAX:g} s")
        return _sample([host_port_text(*endpoint) for endpoint in sorted(endpoints)])

    async def _resolve(self, host: str, port: int) -> list[tuple[str, int]]:
        if address_error(host) is None:
            return [(host, port)]
        try:
            return [(address, port) for address in await self._discovery.resolve(host)]
        except OSError as error:
            self._add_problem(f"the name {host} cannot be resolved: {error.strerror or error}")
            return []

    async def _run_program(self, entry: str) -> list[str]:
        """Returns the addresses that the entry's program prints. Errors omit its output, which may hold credentials."""
        try:
            addresses = (await self._discovery.run(command_of(entry))).decode("utf-8-sig", "replace").split()
        except OSError as error:
            problem = f"cannot be run: {error.strerror}"
        except ValueError as error:
            problem = str(error)
        else:
            if addresses and all(map(_is_endpoint, addresses)):
                return addresses
            problem = "printed something other than addresses" if addresses else "printed no address"
        self._add_problem(f"{_display_name(entry)} {problem}")
        return []

    async def _on_lan(self) -> list[tuple[str, int]]:
        try:
            endpoints = await self._discovery.ask_lan(self._config.host.advertise_address)
        except OSError as error:
            self._add_problem(f"the LAN cannot be asked by mDNS: {error.strerror or error}")
            return []
        if not endpoints:
            self._add_problem("no voter answers on the LAN: voters need `announce = true` in [join], and 5353/udp open")
        return endpoints

    def _add_problem(self, message: str) -> None:
        self.problems.append(Refused(message, Kind.UNAVAILABLE))


def _sample(texts: Sequence[str]) -> list[str]:
    return random.sample(texts, min(len(texts), ENDPOINTS_MAX))


def _is_endpoint(text: str) -> bool:
    try:
        split_host_port(text, 0)
    except ValueError:
        return False
    return True


def _display_name(entry: str) -> str:
    """Returns the entry for display, without a program's arguments, which may hold a secret."""
    return command_of(entry)[0] if entry.startswith(PROGRAM_PREFIX) else entry
