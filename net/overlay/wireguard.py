"""The WireGuard devices of one host: made, told their peers, compared, mended, taken away.

The kernel's WireGuard where it has one, else `wireguard-go`. Where neither works `problem` says why, and nothing is
sent to other hosts: never in the clear.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Container
from dataclasses import dataclass, field
from pathlib import Path

from net.addresses import wireguard_interfaces
from net.differences import DEVICE, Difference
from net.errors import NetworkError
from net.model import DesiredNetwork
from net.overlay.wireguard_keys import WireGuardKeys
from net.overlay.wireguard_links import Implementation, WireGuardLinks
from net.overlay.wireguard_plan import (
    Device,
    Observed,
    Peer,
    device_name,
    devices_of,
    overhead_bytes,
    peer_change,
)

log = logging.getLogger(__name__)

GREET_KEEPALIVE_SECONDS = 25


@dataclass
class _Known:
    """A device as it was left."""

    epoch: int
    public_key: bytes
    number: int
    implementation: Implementation
    told: dict[bytes, Peer] = field(default_factory=dict)
    greeted: list[Peer] = field(default_factory=list)  # whose keepalives are still to be turned off
    awaited: set[bytes] = field(default_factory=set)  # keys of peers that are to shake hands first


class WireGuard:
    """Blocking; not safe for several threads at once, and in the network namespace of the thread that makes it."""

    def __init__(self, prefix: str, keys: WireGuardKeys, run_folder: Path) -> None:
        self.problem = ""
        self.with_endpoints: Container[str] = ()  # node ids of the hosts that this one knows an endpoint on
        self._prefix = prefix
        self._keys = keys
        self._links = WireGuardLinks(run_folder)
        self._known: dict[str, _Known] = {}
        self._looked_for_left = False

    def close(self) -> None:
        self._links.close()

    def public_keys(self) -> dict[int, bytes]:
        """By epoch, of the devices that are ready to receive. Any thread may ask, also during another call."""
        return {known.epoch: known.public_key for known in self._known.copy().values()}

    def number(self, epoch: int) -> int:
        """Of the device of an epoch; 0 where it is not ready."""
        known = self._known.get(device_name(self._prefix, epoch)) if epoch else None
        return known.number if known is not None and known.epoch == epoch else 0

    def prepare(
        self, desired: DesiredNetwork, underlay_mtu_bytes: Callable[[], int], *, compare: bool
    ) -> list[Difference]:
        """Makes what is wanted ready; with `compare` by what is there, else by what was left before.

        Returns the differences that were mended. What cannot be mended is in `problem`.
        """
        found: list[Difference] = []
        problems = []
        for device in devices_of(desired, self._prefix, self.with_endpoints):
            known = self._known.get(device.name)
            try:
                if compare or known is None or known.epoch != device.epoch:
                    mtu_bytes = underlay_mtu_bytes() - overhead_bytes(desired)
                    known, words = self._mend(device, mtu_bytes)
                    found += [Difference(DEVICE, f"device {device.name}: {each}") for each in words]
                self._tell(device, known, in_use=device.epoch == desired.config.encryption.sending)
            except (NetworkError, OSError) as error:
                self._known.pop(device.name, None)
                problems.append(str(error))
        problem = "; ".join(problems)
        if problem and problem != self.problem:
            log.error("WireGuard, without which this host sends nothing to others: %s", problem)
        self.problem = problem
        return found

    def retire(self, desired: DesiredNetwork) -> None:
        """Takes away what is not wanted any more, keys included; after nothing is sent by it."""
        epochs = desired.config.encryption.epochs
        wanted = {device_name(self._prefix, epoch) for epoch in epochs}
        for name in set(wireguard_interfaces(self._prefix)) - wanted:
            if name in self._known or not self._looked_for_left:
                self._remove(name)
        self._looked_for_left = True
        self._keys.keep_only(epochs)

    def remove(self) -> None:
        """All devices and keys: this host leaves its cluster."""
        for name in wireguard_interfaces(self._prefix):
            self._remove(name)
        self._keys.keep_only(())
        self.problem = ""

    def _mend(self, device: Device, mtu_bytes: int) -> tuple[_Known, list[str]]:
        words = []
        link, observed, implementation, made = self._links.ensure(device.name)
        if made:
            self._known.pop(device.name, None)
            words.append("it was missing")
        private_key = self._keys.private(device.epoch)
        if (observed.private_key, observed.port) != (private_key, device.port):
            implementation.set_identity(device.name, private_key, device.port)
            observed = observed._replace(peers={} if observed.private_key != private_key else observed.peers)
            self._known.pop(device.name, None)
            words.append(f"it did not have the key of epoch {device.epoch} and port {device.port}")
        words += self._links.mend(link, device.inner, mtu_bytes)
        known = self._known.get(device.name)
        if known is None or known.number != link.number:
            implementation.came_up(device.name, device.port)
            known = _Known(device.epoch, self._keys.public(device.epoch), link.number, implementation)
        elif observed.peers.keys() != known.told.keys():
            words.append("its peers were changed")
        known.told = {key: peer for key, peer in known.told.items() if key in observed.peers}
        self._calm(device.name, known)
        self._drop(device, known, observed)
        return known, words

    def _tell(self, device: Device, known: _Known, *, in_use: bool) -> None:
        """Tells the device of hosts that came or went, and greets new ones.

        Without the keepalive, which shakes hands, the first packets of each pair would wait for that. Two handshakes
        that cross spoil each other, and WireGuard tries again only after 5 s. So of two hosts that learn of new keys
        together, the one with the lower key greets at once and the other when it begins to send by them."""
        change = peer_change(device.peers, known.told, known.told)
        if change.put or change.removed or (in_use and known.awaited):
            own, new = known.public_key, known.awaited | {peer.public_key for peer in change.put}
            known.awaited = {key for key in new if key < own and not in_use}
            now = new - known.awaited - device.distant
            if quiet := [peer for peer in change.put if peer.public_key not in now]:
                known.implementation.set_peers(device.name, quiet, ())
            greeted = [peer for key, peer in device.peers.items() if key in now]
            known.implementation.set_peers(device.name, greeted, change.removed, GREET_KEEPALIVE_SECONDS)
            known.greeted += greeted
            known.told = dict(device.peers)
        self._known[device.name] = known

    @staticmethod
    def _drop(device: Device, known: _Known, observed: Observed) -> None:
        """Peers that nobody knows of: of an epoch before, or of another's hand."""
        strangers = [key for key in observed.peers if key not in device.peers]
        if strangers:
            known.implementation.set_peers(device.name, (), strangers)
            known.told = {key: peer for key, peer in known.told.items() if key in device.peers}

    @staticmethod
    def _calm(name: str, known: _Known) -> None:
        """Keepalives are only for the handshake at the start: a thousand idle hosts stay quiet."""
        still = [peer for peer in known.greeted if peer.public_key in known.told]
        if still:
            known.implementation.set_peers(name, still, ())
        known.greeted = []

    def _remove(self, name: str) -> None:
        self._known.pop(name, None)
        self._links.remove(name)
