"""Tracks the addresses that other regions contribute to a shared DNS name. Does no I/O.

Every region writes the whole list, so they must agree on it. While they are connected, their reports ensure that.
Silence does not distinguish a dead region from a broken link, so the DNS server acts as witness: a region that is cut
off keeps changing a TXT heartbeat record (its "note") with its addresses. A region whose note stops changing is "dark",
and only such a region is left out.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass

from daemon.network.addresses.dns_hosts import HOSTS_MAX
from daemon.state.cluster_addresses import usable_addresses
from proto.regions_pb2 import Region

HEARTBEAT_EVERY_S = 10.0
ROUNDS_UNTIL_DARK = 2.9  # just under three, so that the third round detects it


def heartbeat_name(dns_name: str, region: str) -> str:
    return f"_fairway-{region}.{dns_name.replace('*', '_any')}."


def heartbeat_of(beat: str, addresses: Iterable[str]) -> list[str]:
    return [f"beat={beat}", *addresses]


@dataclass
class _Peer:
    addresses: list[str] | None = None  # None: not known to this leader
    note: frozenset[str] | None = None  # its last heartbeat; None: not read since it fell silent or since a failure
    note_since_s: float = 0.0
    dark: bool = False


class OtherRegions:
    """Tracks one name's peer regions for one leadership term.

    A stored report may be days old, so it counts only once its peer has answered.
    """

    def __init__(self, dns_name: str) -> None:
        self._dns_name = dns_name
        self._peers: dict[str, _Peer] = {}
        self.silent: list[str] = []  # regions that do not answer, whose TXT heartbeats are to be read
        self.passive: list[str] = []  # regions that do not manage this name
        self.needs_heartbeat = False

    @property
    def addresses(self) -> list[str]:
        return [address for peer in self._peers.values() for address in peer.addresses or ()]

    @property
    def awaited(self) -> list[str]:
        """Returns the peers whose addresses are unknown. Writing the name now would wrongly remove their records."""
        return sorted(name for name, peer in self._peers.items() if peer.addresses is None)

    @property
    def dark(self) -> list[str]:
        """Returns the peers that neither answer nor write heartbeats."""
        return sorted(name for name, peer in self._peers.items() if peer.dark)

    def follow(self, regions: Iterable[Region], answered_recently: Callable[[str], bool]) -> None:
        """Updates the peers from the stored regions.

        `answered_recently` takes a region's id, and returns whether it answered this leader recently.
        """
        before = self._peers
        self._peers = {}
        self.silent = []
        self.passive = []
        self.needs_heartbeat = False
        for region in sorted(regions, key=lambda region: region.meta.name):
            name = region.meta.name
            report = region.report
            if region.state == Region.STATE_SILENT:
                self._peers[name] = before.get(name, _Peer())
                self.silent.append(name)
                self.needs_heartbeat = True
            elif region.state == Region.STATE_ANSWERING:
                reported_addresses = next(
                    (name.addresses for name in report.names if name.dns_name == self._dns_name), None
                )
                addresses = _valid_addresses(
                    report.ingress_addresses[:HOSTS_MAX] if reported_addresses is None else reported_addresses
                )
                self._peers[name] = _Peer(addresses if answered_recently(region.meta.id) else None)
                self.passive += [name] * (reported_addresses is None)
                self.needs_heartbeat |= report.unheard

    def read(self, name: str, note: Sequence[str], now_s: float, write_s: float = 0.0) -> bool:
        """Records a peer's note, and returns whether to leave its region out.

        The first note that is read may be old, so it does not prove that the region is alive. `write_s` is how long our
        own note took to write, since a slow DNS provider slows the peer's rounds too.
        """
        if (peer := self._peers.get(name)) is None or name not in self.silent:
            return False
        if peer.note != frozenset(note):
            if peer.note is not None and note:
                peer.addresses = _valid_addresses(sorted(note))
                peer.dark = False
            peer.note = frozenset(note)
            peer.note_since_s = now_s
        return not peer.dark and now_s - peer.note_since_s >= ROUNDS_UNTIL_DARK * max(HEARTBEAT_EVERY_S, write_s)

    def leave_out(self, name: str) -> None:
        if name in self.silent:
            self._peers[name].addresses = []
            self._peers[name].dark = True

    def on_hook_failure(self, now_s: float) -> None:
        """Restarts the peers' timeouts after a DNS failure, which may have kept them from writing their notes too."""
        for peer in self._peers.values():
            peer.note_since_s = now_s


def _valid_addresses(texts: Iterable[str]) -> list[str]:
    return usable_addresses(texts)[: 2 * HOSTS_MAX]
