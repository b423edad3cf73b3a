"""Resolves `[join] addresses` to a join port of the token's cluster, without sending anything secret."""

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

ENDPOINTS_MAX = 64  # of one entry in one round; a longer list gives another sample each time
LOOK_UP_S_MAX = 30.0  # of one entry
HEAD_START_S = 0.3  # for one endpoint, before the next is tried too


class Finder:
    """Runs one search. `problems` says why each entry or endpoint failed."""

    def __init__(self, config: Config, discovery: Discovery) -> None:
        self.problems: list[Refused] = []
        self._config = config
        self._discovery = discovery

    async def find(self, greet: Callable[[str], Awaitable[object]], last: Sequence[str]) -> str | None:
        """Returns the first HOST:PORT for which `greet` raises no Refused. Entries are resolved concurrently, so one
        that hangs delays no other. The endpoints in `last` are tried, in that order, only if no other answers."""
        found: list[str] = []
        seen: set[str] = set()

        async def try_place(place: str, failed: trio.Event) -> None:
            try:
                await greet(place)
            except Refused as refused:
                self.problems.append(refused)
                failed.set()
            else:
                found.append(place)
                search.cancel()

        async def try_places(places: Sequence[str]) -> None:
            async with trio.open_nursery() as tries:
                for place in places:
                    failed = trio.Event()
                    tries.start_soon(try_place, place, failed)
                    with trio.move_on_after(HEAD_START_S):
                        await failed.wait()

        async def try_entry(entry: str) -> None:
            places = [place for place in await self._endpoints(entry) if place not in seen]
            seen.update(places)
            await try_places([place for place in places if place not in last])

        with trio.CancelScope() as search:
            async with trio.open_nursery() as entries:
                for entry in self._config.join.addresses:
                    entries.start_soon(try_entry, entry)
            await try_places([place for place in last if place in seen])
        return found[0] if found else None

    async def _endpoints(self, entry: str) -> list[str]:
        """Returns an entry's endpoints in random order, so that many hosts spread over the voters."""
        found: set[tuple[str, int]] = set()
        with trio.move_on_after(LOOK_UP_S_MAX) as limit:
            if entry == LAN:
                found.update(await self._on_lan())
            else:
                named = await self._run_program(entry) if entry.startswith(PROGRAM_PREFIX) else [entry]
                for text in _sample(named):
                    found.update(await self._resolved(*split_host_port(text, self._config.join.port)))
        if limit.cancelled_caught:
            self._note(f"{_shown(entry)} gave no answer within {LOOK_UP_S_MAX:g} s")
        return _sample([host_port_text(*place) for place in sorted(found)])

    async def _resolved(self, host: str, port: int) -> list[tuple[str, int]]:
        if address_error(host) is None:
            return [(host, port)]
        try:
            return [(address, port) for address in await self._discovery.resolve(host)]
        except OSError as error:
            self._note(f"the name {host} cannot be resolved: {error.strerror or error}")
            return []

    async def _run_program(self, entry: str) -> list[str]:
        """Returns the addresses that the entry's program prints. Errors omit its output, which may hold credentials."""
        try:
            words = (await self._discovery.run(command_of(entry))).decode("utf-8-sig", "replace").split()
        except OSError as error:
            problem = f"cannot be run: {error.strerror}"
        except ValueError as error:
            problem = str(error)
        else:
            if words and all(map(_is_endpoint, words)):
                return words
            problem = "printed something other than addresses" if words else "printed no address"
        self._note(f"{_shown(entry)} {problem}")
        return []

    async def _on_lan(self) -> list[tuple[str, int]]:
        try:
            found = await self._discovery.ask_lan(self._config.host.advertise_address)
        except OSError as error:
            self._note(f"the LAN cannot be asked by mDNS: {error.strerror or error}")
            return []
        if not found:
            self._note("no voter answers on the LAN: voters need `announce = true` in [join], and 5353/udp open")
        return found

    def _note(self, message: str) -> None:
        self.problems.append(Refused(message, Kind.UNAVAILABLE))


def _sample(texts: Sequence[str]) -> list[str]:
    return random.sample(texts, min(len(texts), ENDPOINTS_MAX))


def _is_endpoint(text: str) -> bool:
    try:
        split_host_port(text, 0)
    except ValueError:
        return False
    return True


def _shown(entry: str) -> str:
    """Returns the entry for display, without a program's arguments, which may hold a secret."""
    return command_of(entry)[0] if entry.startswith(PROGRAM_PREFIX) else entry
