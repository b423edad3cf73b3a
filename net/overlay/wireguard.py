"""Creates, configures, repairs and removes a host's WireGuard devices.

It uses the kernel's WireGuard if available, and otherwise `wireguard-go`. If neither works, `problem` says why and
nothing is sent to other hosts. There is no fallback to plaintext.

An epoch is one generation of keys for the whole cluster, and has its own device.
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

HANDSHAKE_KEEPALIVE_SECONDS = 25


@dataclass
class _AppliedState:
    """Holds the last applied state of a device."""

    epoch: int
    public_key: bytes
    number: int  # the interface index
    implementation: Implementation
    configured: dict[bytes, Peer] = field(default_factory=dict)  # the peers as this process last configured them
    with_keepalive: list[Peer] = field(default_factory=list)  # peers whose keepalives still have to be turned off
    awaited: set[bytes] = field(default_factory=set)  # keys of peers that should start the handshake


class WireGuard:
    """Manages the devices in the creating thread's network namespace. Blocking and not thread-safe."""

    def __init__(self, prefix: str, keys: WireGuardKeys, run_folder: Path) -> None:
        self.problem = ""
        self.with_endpoints: Container[str] = ()  # ids of the hosts that run a task that this host knows
        self._prefix = prefix
        self._keys = keys
        self._links = WireGuardLinks(run_folder)
        self._known: dict[str, _AppliedState] = {}  # by device name
        self._leftovers_removed = False

    def close(self) -> None:
        self._links.close()

    def public_keys(self) -> dict[int, bytes]:
        """Returns the keys of the devices that are ready to receive, by epoch. Thread-safe."""
        return {state.epoch: state.public_key for state in self._known.copy().values()}

    def number(self, epoch: int) -> int:
        """Returns the index of an epoch's device, or 0 if it is not ready."""
        state = self._known.get(device_name(self._prefix, epoch)) if epoch else None
        return state.number if state is not None and state.epoch == epoch else 0

    def prepare(
        self, desired: DesiredNetwork, underlay_mtu_bytes: Callable[[], int], *, compare: bool
    ) -> list[Difference]:
        """Sets up the desired devices, and returns the repaired differences. Records failures in `problem`.

        With `compare`, it starts from the devices' state instead of the last applied one.
        """
        differences: list[Difference] = []
        problems = []
        for device in devices_of(desired, self._prefix, self.with_endpoints):
            state = self._known.get(device.name)
            try:
                if compare or state is None or state.epoch != device.epoch:
                    mtu_bytes = underlay_mtu_bytes() - overhead_bytes(desired)
                    state, repairs = self._repair(device, mtu_bytes)
                    differences += [Difference(DEVICE, f"device {device.name}: {text}") for text in repairs]
                self._tell(device, state, in_use=device.epoch == desired.config.encryption.sending)
            except (NetworkError, OSError) as error:
                self._known.pop(device.name, None)
                problems.append(str(error))
        problem = "; ".join(problems)
        if problem and problem != self.problem:
            log.error("WireGuard, without which this host sends nothing to others: %s", problem)
        self.problem = problem
        return differences

    def remove_obsolete(self, desired: DesiredNetwork) -> None:
        """Removes obsolete devices and their keys. Call it once nothing is sent through them."""
        epochs = desired.config.encryption.epochs
        wanted_names = {device_name(self._prefix, epoch) for epoch in epochs}
        for name in set(wireguard_interfaces(self._prefix)) - wanted_names:
            if name in self._known or not self._leftovers_removed:
                self._remove(name)
        self._leftovers_removed = True
        self._keys.keep_only(epochs)

    def remove(self) -> None:
        """Removes all devices and keys, when the host leaves its cluster."""
        for name in wireguard_interfaces(self._prefix):
            self._remove(name)
        self._keys.keep_only(())
        self.problem = ""

    def _repair(self, device: Device, mtu_bytes: int) -> tuple[_AppliedState, list[str]]:
        repairs = []
        link, observed, implementation, was_created = self._links.ensure(device.name)
        if was_created:
            self._known.pop(device.name, None)
            repairs.append("it was missing")
        private_key = self._keys.private(device.epoch)
        if (observed.private_key, observed.port) != (private_key, device.port):
            implementation.set_identity(device.name, private_key, device.port)
            observed = observed._replace(peers={} if observed.private_key != private_key else observed.peers)
            self._known.pop(device.name, None)
            repairs.append(f"it did not have the key of epoch {device.epoch} and port {device.port}")
        repairs += self._links.mend(link, device.inner, mtu_bytes)
        state = self._known.get(device.name)
        if state is None or state.number != link.number:
            implementation.came_up(device.name, device.port)
            state = _AppliedState(device.epoch, self._keys.public(device.epoch), link.number, implementation)
        elif observed.peers.keys() != state.configured.keys():
            repairs.append("its peers were changed")
        state.configured = {key: peer for key, peer in state.configured.items() if key in observed.peers}
        self._disable_keepalives(device.name, state)
        self._remove_unknown_peers(device, state, observed)
        return state, repairs

    def _tell(self, device: Device, state: _AppliedState, *, in_use: bool) -> None:
        """Updates the device's peers, and starts handshakes with new ones by enabling keepalives.

        Otherwise the first packets would wait for the handshake. Two simultaneous handshakes cancel each other, and
        WireGuard retries only after 5 s. So the host with the lower key starts at once. The other host starts when it
        begins to send with the new keys (`in_use`).
        """
        change = peer_change(device.peers, state.configured, state.configured)
        if change.put or change.removed or (in_use and state.awaited):
            own_key = state.public_key
            new_keys = state.awaited | {peer.public_key for peer in change.put}
            state.awaited = {key for key in new_keys if key < own_key and not in_use}
            handshake_now = new_keys - state.awaited - device.lazy_handshakes
            if deferred_peers := [peer for peer in change.put if peer.public_key not in handshake_now]:
                state.implementation.set_peers(device.name, deferred_peers, ())
            handshake_peers = [peer for key, peer in device.peers.items() if key in handshake_now]
            state.implementation.set_peers(device.name, handshake_peers, change.removed, HANDSHAKE_KEEPALIVE_SECONDS)
            state.with_keepalive += handshake_peers
            state.configured = dict(device.peers)
        self._known[device.name] = state

    @staticmethod
    def _remove_unknown_peers(device: Device, state: _AppliedState, observed: Observed) -> None:
        """Removes unknown peers, left by an earlier epoch or added by another program."""
        unknown_keys = [key for key in observed.peers if key not in device.peers]
        if unknown_keys:
            state.implementation.set_peers(device.name, (), unknown_keys)
            state.configured = {key: peer for key, peer in state.configured.items() if key in device.peers}

    @staticmethod
    def _disable_keepalives(name: str, state: _AppliedState) -> None:
        """Disables the keepalives that triggered the first handshakes, so that idle hosts send nothing."""
        remaining = [peer for peer in state.with_keepalive if peer.public_key in state.configured]
        if remaining:
            state.implementation.set_peers(name, remaining, ())
        state.with_keepalive = []

    def _remove(self, name: str) -> None:
        self._known.pop(name, None)
        self._links.remove(name)
