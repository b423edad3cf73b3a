"""Discovers the path MTU to each host, and sets it on the routes.

Otherwise a path with a smaller MTU, whose routers send no ICMP errors, would drop every large packet forever.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Mapping

import trio

from net.model import DesiredNetwork, Host
from net.overlay.wireguard_plan import wireguard_bytes
from net.probes.mtu_plan import (
    COPIES,
    HOSTS_A_ROUND_MAX,
    PROBE_SECONDS_MAX,
    ROUND_SECONDS,
    SEARCH_AGAIN_SECONDS,
    ReducedPath,
    largest_bytes,
    least_bytes,
    narrow_range,
    route_mtu_bytes,
    sample,
    search_probe_seconds,
    sections,
)
from net.probes.plan import ring
from proto.process import ticker

log = logging.getLogger(__name__)

# Takes (address, bytes, timeout) and sends an unfragmentable packet. Returns the round trip in seconds, or None.
Probe = Callable[[str, int, float], Awaitable[float | None]]
# (desired, MTU of the overlay, MTU of the underlay's interface); None before the first is applied.
Sizes = Callable[[], tuple[DesiredNetwork, int, int] | None]


class PathMtu:
    """Probes this host's paths. `apply` receives the route MTUs by node id, only for paths with a reduced MTU."""

    def __init__(self, probe: Probe, sizes: Sizes, apply: Callable[[Mapping[str, int]], Awaitable[None]]) -> None:
        self.reduced: dict[str, ReducedPath] = {}  # by node id
        self._probe = probe
        self._sizes = sizes
        self._apply = apply
        self._applied: dict[str, int] = {}
        self._unanswered = False  # a probe of the last round got no answer

    async def run(self) -> None:
        """Probes until cancelled."""
        number = 0
        due = 0.0
        seen: object = None
        while True:
            await ticker.sleep(ROUND_SECONDS)
            if (sizes := self._sizes()) is None:
                continue
            desired = sizes[0]
            paths = (desired.config, desired.hosts, *sizes[1:])
            all_in_one = len(desired.hosts) - 1 <= HOSTS_A_ROUND_MAX
            if paths != seen or self.reduced or self._unanswered or not all_in_one or trio.current_time() >= due:
                seen = paths
                due = ticker.next_tick(ticker.IDLE_INTERVAL_S)
                self._unanswered = False
                await self.round(number, *sizes)
                number += 1

    async def round(self, number: int, desired: DesiredNetwork, overlay_bytes: int, underlay_bytes: int) -> None:
        """Probes a sample of the paths concurrently, and updates the routes."""
        others = ring(desired.local, desired.hosts)
        known = {host.node_id for host in others}
        for node_id in self.reduced.keys() - known:
            del self.reduced[node_id]
        largest = largest_bytes(desired, overlay_bytes, underlay_bytes)
        async with trio.open_nursery() as nursery:
            for host in sample(others, number, self.reduced):
                nursery.start_soon(self._probe_host, host, largest)
        wanted = {node_id: route_mtu_bytes(desired, path.packet_bytes) for node_id, path in self.reduced.items()}
        if wanted != self._applied:
            await self._apply(wanted)
            self._applied = wanted

    async def _probe_host(self, host: Host, largest: int) -> None:
        before = self.reduced.get(host.node_id)
        if await self._answers(host, largest, copies=1) is not None:
            self._note(host, None)
            return
        self._unanswered = True
        now = trio.current_time()
        if before is not None and before.packet_bytes < largest:
            searched_recently = now - before.searched_at_seconds < SEARCH_AGAIN_SECONDS
            if searched_recently and await self._answers(host, before.packet_bytes) is not None:
                return
        least = least_bytes(host)
        rtt_seconds = await self._answers(host, least)
        if rtt_seconds is None:
            return  # nothing gets through: the path is down, which says nothing of its MTU
        if await self._answers(host, largest) is not None:
            self._note(host, None)
            return
        seconds = search_probe_seconds(rtt_seconds)
        self._note(host, ReducedPath(await self._search(host, least, largest, seconds), now))

    async def _search(self, host: Host, through: int, swallowed: int, seconds: float) -> int:
        while tried := sections(through, swallowed):
            answered: set[int] = set()
            async with trio.open_nursery() as nursery:
                for size in tried:
                    nursery.start_soon(self._try, host, size, seconds, answered)
            through, swallowed = narrow_range(tried, answered, through, swallowed)
        return through

    async def _try(self, host: Host, size: int, seconds: float, answered: set[int]) -> None:
        if await self._answers(host, size, seconds) is not None:
            answered.add(size)

    async def _answers(
        self, host: Host, packet_bytes: int, seconds: float = PROBE_SECONDS_MAX, copies: int = COPIES
    ) -> float | None:
        """Returns the first answer's round-trip time, or None. Sends several copies to tell loss from a size limit."""
        found: list[float] = []
        if host.in_other_site:  # the probe travels inside of the tunnel between sites
            packet_bytes -= wireguard_bytes(host.address)

        async def one() -> None:
            answer = await self._probe(host.address, packet_bytes, seconds)
            if answer is not None:
                found.append(answer)
                nursery.cancel_scope.cancel()

        async with trio.open_nursery() as nursery:
            for _ in range(copies):
                nursery.start_soon(one)
        return found[0] if found else None

    def _note(self, host: Host, found: ReducedPath | None) -> None:
        before = self.reduced.get(host.node_id)
        if found is None:
            if before is not None:
                del self.reduced[host.node_id]
                log.warning("the path to %s carries packets of full size again", host.name)
            return
        self.reduced[host.node_id] = found
        if before is None or before.packet_bytes != found.packet_bytes:
            log.warning(
                "the path to %s at %s swallows packets of more than %d bytes; packets to its tasks are kept smaller",
                host.name,
                host.address,
                found.packet_bytes,
            )
