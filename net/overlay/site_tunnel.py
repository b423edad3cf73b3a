"""Manages the WireGuard device through which a host reaches the cluster's other sites (locations), with its routes.

It is a separate layer below the overlay. Raft and the connection to the leader need it before the host knows anything
else about its network, and its key never changes.
"""

from __future__ import annotations

import errno
import socket
from collections.abc import Collection
from dataclasses import dataclass, replace
from operator import attrgetter
from pathlib import Path

from net.addresses import site_interface
from net.errors import NetworkError
from net.keyed import ChangeTracker
from net.netlink import routes
from net.netlink.addresses import mtu_bytes_at
from net.netlink.socket import NETLINK_ROUTE, Netlink
from net.overlay.site_plan import device_mtu_bytes, guard_route, site_routes
from net.overlay.wireguard_links import Implementation, WireGuardLinks
from net.overlay.wireguard_plan import Observed, Peer
from proto.rules.paths import SITE_POOL, SITE_POOL_IPV6, SITE_PORT

PEER_KEY = attrgetter("node_id")


@dataclass(frozen=True, slots=True)
class SitePeer:
    node_id: str
    peer: Peer
    keepalive_seconds: int = 0


@dataclass(frozen=True, slots=True, repr=False)
class DesiredTunnel:
    private_key: bytes
    address: str  # this host's address inside the tunnel
    underlay_address: str  # this host's address on its interface
    peers: Collection[SitePeer]  # a `KeyedCollection` by PEER_KEY makes one change among thousands cheap
    complete: bool = True  # if False, the device keeps unlisted peers, with their WireGuard sessions and endpoints


class SiteTunnel:
    """Keeps the tunnel in the desired state. Blocking and not thread-safe. Its methods raise NetworkError."""

    def __init__(self, prefix: str, run_folder: Path) -> None:
        self._name = site_interface(prefix)
        self._netlink = Netlink(NETLINK_ROUTE)
        self._links = WireGuardLinks(run_folder)
        self._peers = ChangeTracker[SitePeer](PEER_KEY)
        # The last applied state, without peers; None: unknown.
        self._applied: tuple[DesiredTunnel, Implementation] | None = None

    def close(self) -> None:
        self._netlink.close()
        self._links.close()

    def apply(self, desired: DesiredTunnel, *, compare: bool) -> None:
        """Configures the tunnel. With `compare`, starts from the device's state instead of the last applied one."""
        previous = self._applied
        self._applied = None
        settings = replace(desired, peers=())
        changes = self._peers.advance(desired.peers)
        updated_peers = [after for _, after in changes if after]
        removed_keys = {before.peer.public_key for before, _ in changes if before} - {
            site_peer.peer.public_key for site_peer in updated_peers
        }
        if previous is not None and previous[0] == settings and not compare:
            implementation = previous[1]
        else:
            implementation, observed = self._repair(desired)
            updated_ids = {site_peer.node_id for site_peer in updated_peers}
            updated_peers += [
                site_peer
                for site_peer in desired.peers
                if site_peer.node_id not in updated_ids
                and (previous is None or not _has_peer(observed, site_peer.peer))
            ]
            if desired.complete:
                removed_keys = observed.peers.keys() - {site_peer.peer.public_key for site_peer in desired.peers}
        if removed_keys:
            implementation.set_peers(self._name, (), removed_keys)
        for seconds in sorted({site_peer.keepalive_seconds for site_peer in updated_peers}):
            implementation.set_peers(
                self._name,
                [site_peer.peer for site_peer in updated_peers if site_peer.keepalive_seconds == seconds],
                (),
                seconds,
            )
        self._applied = settings, implementation

    def remove(self) -> None:
        self._applied = None
        try:
            self._links.remove(self._name)
        finally:
            remove_guard_routes(self._netlink)

    def _repair(self, desired: DesiredTunnel) -> tuple[Implementation, Observed]:
        self._netlink.execute(routes.new_route(guard_route(desired.address)))
        try:
            link, observed, implementation, was_created = self._links.ensure(self._name)
        except OSError as error:
            raise NetworkError(f"make WireGuard device {self._name}: {error}") from error
        # The device has clamped the key (RFC 7748, section 5), which changes its first and last byte.
        if (observed.private_key[1:-1], observed.port) != (desired.private_key[1:-1], SITE_PORT):
            if observed.port != SITE_PORT:
                _require_free_port()
            implementation.set_identity(self._name, desired.private_key, SITE_PORT)
        underlay_bytes = mtu_bytes_at(self._netlink, desired.underlay_address)
        self._links.mend(link, desired.address, device_mtu_bytes(underlay_bytes, desired.address))
        if was_created:
            implementation.came_up(self._name, SITE_PORT)
        for route in site_routes(desired.address, link.number):
            self._netlink.execute(routes.new_route(route))
        return implementation, observed


def remove_guard_routes(netlink: Netlink) -> None:
    """Removes the `unreachable` routes that keep traffic for other sites off the default route.

    The tunnel and the overlay both add them, so both call this. Raises KernelError.
    """
    guards = [routes.delete_route(guard_route(pool)) for pool in (SITE_POOL, SITE_POOL_IPV6)]
    for _, error in netlink.execute_all(guards):
        if error.code not in (errno.ENOENT, errno.ESRCH, errno.EOPNOTSUPP, errno.EAFNOSUPPORT):
            raise error


def _require_free_port() -> None:
    """Checks that the port is free, and raises NetworkError if not.

    A device that is down accepts any port without binding it.
    """
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as test_socket:
        try:
            test_socket.bind(("", SITE_PORT))
        except OSError as error:
            raise NetworkError(f"another program has UDP port {SITE_PORT}, which WireGuard needs; stop it") from error


def _has_peer(observed: Observed, peer: Peer) -> bool:
    """Returns whether the device has the peer. Ignores the endpoint, which follows the peer's source address."""
    current = observed.peers.get(peer.public_key)
    return current is not None and current.inner == peer.allowed[0]
