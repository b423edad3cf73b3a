"""Plans a host's WireGuard devices and their peers. Pure.

An epoch is one set of keys for the whole cluster. Even and odd epochs use different devices, so that the next epoch can
coexist with the current one. The VXLAN device sends to each host's inner address (its address inside WireGuard), which
is the same in every epoch. A route selects the WireGuard device. A host's ordinal is its unique number in the cluster.
"""

from __future__ import annotations

from collections.abc import Container, Mapping
from dataclasses import dataclass, field
from functools import cache
from ipaddress import ip_address
from typing import NamedTuple

from net.addresses import wireguard_interfaces
from net.model import DesiredNetwork, Encryption, Host
from net.netlink.routes import ROUTE_UNICAST, ROUTE_UNREACHABLE, TABLE_MAIN, Route
from proto.rules.paths import INNER_POOL, INNER_POOL_IPV6

# A benchmarking range (RFC 2544), which no network routes, and a ULA (RFC 4193). Both appear only inside the devices.
INNER_HALVES = ("198.18.0.0/17", "198.18.128.0/17")
INNER_HALVES_IPV6 = ("fdfa:6972:7761:7900::/113", "fdfa:6972:7761:7900::8000/113")

# IP, UDP, WireGuard's header and its tag (https://www.wireguard.com/protocol/).
OVERHEAD_BYTES = 60
OVERHEAD_IPV6_BYTES = 80
GREETED_ALL_PEERS_MAX = 32  # with more peers, only those with known tasks get an early handshake, to limit the load


class Peer(NamedTuple):
    """Describes another host's device of one epoch."""

    public_key: bytes
    endpoint: str  # its underlay address; empty if the peer connects to us
    port: int  # UDP
    inner: str  # the only address or CIDR that it may send from; traffic to it is sent to this peer

    @property
    def allowed(self) -> tuple[str, int]:
        """Returns `inner` as address and prefix length."""
        address, _, bits = self.inner.partition("/")
        return address, int(bits or (128 if ":" in address else 32))


class Observed(NamedTuple):
    """Describes a device as the kernel or wireguard-go shows it."""

    private_key: bytes  # empty: none
    port: int
    peers: dict[bytes, Peer]


@dataclass
class Device:
    """Describes the desired state of a device, except for its private key."""

    name: str
    epoch: int
    port: int
    inner: str
    peers: dict[bytes, Peer] = field(default_factory=dict)
    lazy_handshakes: set[bytes] = field(default_factory=set)  # keys of peers whose handshake waits for the first packet


class PeerChange(NamedTuple):
    """Lists the peers to set and to remove."""

    put: list[Peer]
    removed: list[bytes]


def device_name(prefix: str, epoch: int) -> str:
    return wireguard_interfaces(prefix)[epoch % 2]


def device_port(encryption: Encryption, epoch: int) -> int:
    return encryption.port + epoch % 2


def inner_address(host: Host) -> str:
    """Returns a host's address inside WireGuard. It has the underlay's family, since VXLAN uses only one."""
    return _inner_address(host.ordinal, ipv6=":" in host.address)


@cache  # one entry per ordinal
def _inner_address(ordinal: int, *, ipv6: bool) -> str:
    return str(ip_address((INNER_POOL_IPV6 if ipv6 else INNER_POOL).partition("/")[0]) + ordinal)


def overhead_bytes(desired: DesiredNetwork) -> int:
    """Returns WireGuard's total overhead per packet.

    It applies as soon as keys exist, even before hosts send with them. The tunnel between sites ("stretched") adds a
    second layer.
    """
    layers = bool(desired.config.encryption.epochs) + desired.config.stretched
    return layers * wireguard_bytes(desired.local.address)


def wireguard_bytes(address: str) -> int:
    """Returns one device's overhead per packet for this address's family."""
    return OVERHEAD_IPV6_BYTES if ":" in address else OVERHEAD_BYTES


def remote_address(desired: DesiredNetwork, host: Host) -> str:
    """Returns the address to which the VXLAN device sends a host's frames. With encryption, that is its inner one."""
    return inner_address(host) if desired.config.encryption.sending else host.address


def tunnel_source(desired: DesiredNetwork) -> str:
    """Returns the VXLAN device's source address. With WireGuard it is "", so that the route chooses."""
    return "" if desired.config.encryption.epochs or desired.config.stretched else desired.local.address


def accepts_clear(encryption: Encryption) -> bool:
    """Returns whether hosts accept unencrypted packets, which count as epoch 0."""
    return 0 in encryption.receiving


def devices_of(desired: DesiredNetwork, prefix: str, hosts_with_tasks: Container[str] = ()) -> list[Device]:
    """Returns a device for each epoch that this host accepts, starting with the epoch that it sends with.

    `hosts_with_tasks` has the node ids of the hosts that run a task that this host knows.
    """
    encryption = desired.config.encryption
    epochs = sorted(encryption.epochs, key=encryption.sending.__ne__)
    return [_device(desired, epoch, prefix, hosts_with_tasks) for epoch in epochs]


def _device(desired: DesiredNetwork, epoch: int, prefix: str, hosts_with_tasks: Container[str]) -> Device:
    port = device_port(desired.config.encryption, epoch)
    device = Device(device_name(prefix, epoch), epoch, port, inner_address(desired.local))
    early_handshake_for_all = len(desired.hosts) <= GREETED_ALL_PEERS_MAX + 1
    for host in desired.hosts:
        if host.node_id == desired.local.node_id:
            continue
        for key_epoch, key in host.keys:
            if key_epoch == epoch:
                device.peers[key] = Peer(key, host.address, port, inner_address(host))
                if not early_handshake_for_all and host.node_id not in hosts_with_tasks:
                    device.lazy_handshakes.add(key)
    return device


def is_inner_route(route: Route) -> bool:
    """Returns whether the route is one of `routes_of`."""
    return route.destination in (INNER_POOL, INNER_POOL_IPV6, *INNER_HALVES, *INNER_HALVES_IPV6)


def routes_of(desired: DesiredNetwork, device: int) -> set[Route]:
    """Returns the routes to the inner addresses. `device` is the sending device's index, or 0 if it is missing.

    Both halves of the pool lead into the device, and the whole pool is unreachable. So if the device disappears,
    nothing is sent unencrypted to a default gateway.
    """
    if not desired.config.encryption.epochs:
        return set()
    ipv6 = ":" in desired.local.address
    pool, halves = (INNER_POOL_IPV6, INNER_HALVES_IPV6) if ipv6 else (INNER_POOL, INNER_HALVES)
    routes = {Route(TABLE_MAIN, pool, ROUTE_UNREACHABLE, "", 0, "")}
    if device:
        source = inner_address(desired.local)
        routes |= {Route(TABLE_MAIN, half, ROUTE_UNICAST, "", device, source) for half in halves}
    return routes


def peer_change(
    wanted: Mapping[bytes, Peer], present: Mapping[bytes, Peer], configured: Mapping[bytes, Peer]
) -> PeerChange:
    """Returns the peer updates that a device needs.

    Endpoints are compared with `configured`, the peers as this process last set them. The device's own endpoints may
    differ, since they follow each peer's source address.
    """

    def is_up_to_date(key: bytes, peer: Peer) -> bool:
        current = present.get(key)
        return current is not None and current.inner == peer.inner and configured.get(key) == peer

    put = [peer for key, peer in wanted.items() if not is_up_to_date(key, peer)]
    return PeerChange(put, [key for key in present if key not in wanted])
