"""Which addresses of other regions a shared DNS name has. Pure, but for its notes.

Every region writes the whole list, so they must agree on it. While they hear each other, their reports see to that.
Silence does not tell a dead region from a broken link, so the DNS server is the witness: a region that is not heard
keeps changing a TXT record, its note, which also has its addresses. Only one whose note stands still is left out.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass

from daemon.network.addresses.dns_hosts import HOSTS_MAX
from daemon.state.cluster_addresses import usable_addresses
from proto.regions_pb2 import Region

NOTE_EVERY_S = 10.0
DARK_AFTER_S = 29.0  # three rounds of notes


def note_name(dns_name: str, region: str) -> str:
    return f"_fairway-{region}.{dns_name.replace('*', '_any')}."


def note_of(beat: str, addresses: Iterable[str]) -> list[str]:
    return [f"beat={beat}", *addresses]


@dataclass
class _Peer:
    addresses: list[str] | None = None  # None: not known to this leader
    note: frozenset[str] | None = None  # as last read; None: not since it fell silent, or since a failure
    note_since_s: float = 0.0
    dark: bool = False


class OtherRegions:
    """Of one name and one time in office: what is stored of a peer may be days old, and counts once it is heard."""

    def __init__(self, dns_name: str) -> None:
        self._dns_name = dns_name
        self._peers: dict[str, _Peer] = {}
        self.silent: list[str] = []  # whose notes are to be read
        self.passive: list[str] = []  # they do not keep this name
        self.needs_note = False

    @property
    def addresses(self) -> list[str]:
        return [address for peer in self._peers.values() for address in peer.addresses or ()]

    @property
    def awaited(self) -> list[str]:
        """To write the name now would remove their records without a reason."""
        return sorted(name for name, peer in self._peers.items() if peer.addresses is None)

    @property
    def dark(self) -> list[str]:
        return sorted(name for name, peer in self._peers.items() if peer.dark)

    def follow(self, regions: Iterable[Region], is_heard: Callable[[str], bool]) -> None:
        """`is_heard`: by its id, whether it has answered this leader lately."""
        before, self._peers = self._peers, {}
        self.silent, self.passive, self.needs_note = [], [], False
        for region in sorted(regions, key=lambda each: each.meta.name):
            name, report = region.meta.name, region.report
            if region.state == Region.STATE_SILENT:
                self._peers[name] = before.get(name, _Peer())
                self.silent.append(name)
                self.needs_note = True
            elif region.state == Region.STATE_ANSWERING:
                told = next((each.addresses for each in report.names if each.dns_name == self._dns_name), None)
                addresses = _checked(report.ingress_addresses[:HOSTS_MAX] if told is None else told)
                self._peers[name] = _Peer(addresses if is_heard(region.meta.id) else None)
                self.passive += [name] * (told is None)
                self.needs_note |= report.unheard

    def read(self, name: str, note: Sequence[str], now_s: float) -> bool:
        """Whether the region is now due to be left out. A note that is read first may be old, and proves nothing."""
        if (peer := self._peers.get(name)) is None or name not in self.silent:
            return False
        if peer.note != frozenset(note):
            if peer.note is not None and note:
                peer.addresses, peer.dark = _checked(sorted(note)), False
            peer.note, peer.note_since_s = frozenset(note), now_s
        return not peer.dark and now_s - peer.note_since_s >= DARK_AFTER_S

    def leave_out(self, name: str) -> None:
        if name in self.silent:
            self._peers[name].addresses, self._peers[name].dark = [], True

    def witness_failed(self, now_s: float) -> None:
        """The others may have been unable to write their notes too."""
        for peer in self._peers.values():
            peer.note_since_s = now_s


def _checked(texts: Iterable[str]) -> list[str]:
    return usable_addresses(texts)[: 2 * HOSTS_MAX]
