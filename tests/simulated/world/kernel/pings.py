"""Stands for `Pings`. It samples each `traffic.Connection` to another host, but nothing of a `traffic.Load`."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

import trio

from tests.simulated.world.kernel.traffic import through_overlay

if TYPE_CHECKING:
    from tests.simulated.world.host import Host


class SimulatedPings:
    def __init__(self, host: Host) -> None:
        self._host = host
        self._destinations: set[str] = set()
        self._answers: list[tuple[str, float]] = []
        self._sampled = trio.Event()
        host.kernel.pings = self

    def sample(self, address: str) -> None:
        self._destinations.add(address)
        self._host.simulation.later(0, self._sampled.set)

    async def wait_for_traffic(self) -> None:
        await self._sampled.wait()

    def destinations(self) -> set[str]:
        found, self._destinations, self._sampled = self._destinations, set(), trio.Event()
        return found

    def send(self, address: str, now_s: float) -> None:
        known = self._host.kernel.applied.hosts if self._host.kernel.applied is not None else ()
        target = through_overlay(self._host, next((e.node_id for e in known if e.tunnel_address == address), ""))
        if target is not None and not target.kernel.ignores_pings:
            self._answers.append((address, now_s))

    def answers(self) -> Iterator[tuple[str, float]]:
        found, self._answers = self._answers, []
        return iter(found)
