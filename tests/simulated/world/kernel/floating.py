"""Floating addresses on a simulated kernel. All hosts share one link layer."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from tests.simulated.world.host import Host


class SimulatedFloatingAddresses:
    def __init__(self, host: Host) -> None:
        self._host = host
        self._kernel = host.kernel
        self._held: set[str] = set()
        self._ever_held: set[str] = set()

    @property
    def held(self) -> frozenset[str]:
        return frozenset(self._held)

    def hold(self, wanted: Mapping[str, int], underlay_address: str) -> tuple[list[str], list[str]]:
        taken = []
        for address in sorted(self._held - wanted.keys()):
            self._held.remove(address)
            self._kernel.release(address)
        for address, seconds in sorted(wanted.items()):
            if seconds:
                if address not in self._held or address not in self._kernel.floating:
                    taken.append(address)
                self._held.add(address)
                self._kernel.hold(address, seconds)
        self._ever_held |= self._held
        return taken, []

    def adopt(self, addresses: Collection[str]) -> None:
        self._held |= self._kernel.floating.keys() & addresses
        self._ever_held |= self._held

    def rival(self, address: str, seconds: float) -> str:
        own, links = self._host, self._host.links
        for number, other in enumerate(links.hosts if address in self._ever_held else (), 1):
            reached = other is not own and links.passes(own, other) and links.passes(other, own)
            if reached and address in other.kernel.floating:
                return f"02:00:00:00:{number >> 8:02x}:{number & 0xFF:02x}"
        return ""

    def announce(self, address: str) -> None:
        """Nobody caches who has an address."""
