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
    HOSTS_PER_ROUND_MAX,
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
# Returns (desired network, overlay MTU, underlay interface MTU), or None before the first network is applied.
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
        round_number = 0
        next_round_s = 0.0
        last_paths: object = None
        while True:
            await ticker.sleep(ROUND_SECONDS)
            if (sizes := self._sizes()) is None:
                continue
            desired = sizes[0]
            paths = (desired.config, desired.hosts, *sizes[1:])
            fits_one_round = len(desired.hosts) - 1 <= HOSTS_PER_ROUND_MAX
            if (
                paths != last_paths
                or self.reduced
                or self._unanswered
                or not fits_one_round
                or trio.current_time() >= next_round_s
            ):
                last_paths = paths
                next_round_s = ticker.next_tick(ticker.IDLE_INTERVAL_S)
                self._unanswered = False
                await self.round(round_number, *sizes)
                round_number += 1

    async def round(self, number: int, desired: DesiredNetwork, overlay_bytes: int, underlay_bytes: int) -> None:
        """Probes a sample of the paths concurrently, and updates the routes."""
        other_hosts = ring(desired.local, desired.hosts)
        node_ids = {host.node_id for host in other_hosts}
        for node_id in self.reduced.keys() - node_ids:
            del self.reduced[node_id]
        largest = largest_bytes(desired, overlay_bytes, underlay_bytes)
        async with trio.open_nursery() as nursery:
            for host in sample(other_hosts, number, self.reduced):
                nursery.start_soon(self._probe_host, host, largest)
        route_mtus = {node_id: route_mtu_bytes(desired, path.packet_bytes) for node_id, path in self.reduced.items()}
        if route_mtus != self._applied:
            await self._apply(route_mtus)
            self._applied = route_mtus

    async def _probe_host(self, host: Host, largest: int) -> None:
        previous_path = self.reduced.get(host.node_id)
        if await self._round_trip(host, largest, copies=1) is not None:
            self._record(host, None)
            return
        self._unanswered = True
        now = trio.current_time()
        if previous_path is not None and previous_path.packet_bytes < largest:
            searched_recently = now - previous_path.searched_at_seconds < SEARCH_AGAIN_SECONDS
            if searched_recently and await self._round_trip(host, previous_path.packet_bytes) is not None:
                return
        smallest = least_bytes(host)
        rtt_seconds = await self._round_trip(host, smallest)
        if rtt_seconds is None:
            return  # the path is down, which says nothing about its MTU
        if await self._round_trip(host, largest) is not None:
            self._record(host, None)
            return
        seconds = search_probe_seconds(rtt_seconds)
        self._record(host, ReducedPath(await self._search(host, smallest, largest, seconds), now))

    async def _search(self, host: Host, passing: int, failing: int, seconds: float) -> int:
        """Returns the largest size that gets through, given one size that passes and a larger one that fails."""
        while candidates := sections(passing, failing):
            answered: set[int] = set()
            async with trio.open_nursery() as nursery:
                for size in candidates:
                    nursery.start_soon(self._try_size, host, size, seconds, answered)
            passing, failing = narrow_range(candidates, answered, passing, failing)
        return passing

    async def _try_size(self, host: Host, size: int, seconds: float, answered: set[int]) -> None:
        if await self._round_trip(host, size, seconds) is not None:
            answered.add(size)

    async def _round_trip(
        self, host: Host, packet_bytes: int, seconds: float = PROBE_SECONDS_MAX, copies: int = COPIES
    ) -> float | None:
        """Returns the first answer's round-trip time, or None. Sends several copies, in case one is merely lost."""
        round_trips: list[float] = []
        if host.in_other_site:  # the probe travels inside the tunnel between sites
            packet_bytes -= wireguard_bytes(host.address)

        async def send_copy() -> None:
            rtt_seconds = await self._probe(host.address, packet_bytes, seconds)
            if rtt_seconds is not None:
                round_trips.append(rtt_seconds)
                nursery.cancel_scope.cancel()

        async with trio.open_nursery() as nursery:
            for _ in range(copies):
                nursery.start_soon(send_copy)
        return round_trips[0] if round_trips else None

    def _record(self, host: Host, path: ReducedPath | None) -> None:
        previous_path = self.reduced.get(host.node_id)
        if path is None:
            if previous_path is not None:
                del self.reduced[host.node_id]
                log.warning("the path to %s carries packets of full size again", host.name)
            return
        self.reduced[host.node_id] = path
        if previous_path is None or previous_path.packet_bytes != path.packet_bytes:
            log.warning(
                "the path to %s at %s swallows packets of more than %d bytes; packets to its tasks are kept smaller",
                host.name,
                host.address,
                path.packet_bytes,
            )
