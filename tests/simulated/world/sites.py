"""Sites behind routers, and the tunnel between them. Hosts that are in no site are all on one network."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

from net.errors import NetworkError
from net.overlay.site_tunnel import DesiredTunnel
from net.overlay.wireguard_keys import public_key
from net.overlay.wireguard_plan import Peer

if TYPE_CHECKING:
    from tests.simulated.world.host import Host


@dataclass
class Site:
    """As one host is in it."""

    name: str = ""
    outside_address: str = ""  # that other sites see
    inbound: bool = True  # at that address


@dataclass(frozen=True)
class Device:
    public_key: bytes
    address: str
    peers: dict[str, Peer]  # by what they may send from

    def peer_for(self, address: str) -> Peer | None:
        return self.peers.get(address) or next((peer for inner, peer in self.peers.items() if "/" in inner), None)


class SimulatedSiteTunnel:
    """Stands for `SiteTunnel`."""

    def __init__(self, host: Host) -> None:
        self._host = host

    def close(self) -> None:
        pass

    def apply(self, desired: DesiredTunnel, *, compare: bool) -> None:
        if problem := self._host.kernel.wireguard_problem:
            self._set(None)
            raise NetworkError(problem)
        peers = {each.peer.inner: each.peer for each in desired.peers}
        if not desired.complete and (device := self._host.kernel.site_device) is not None:
            peers = device.peers | peers
        self._set(Device(public_key(desired.private_key), desired.address, peers))

    def remove(self) -> None:
        self._set(None)

    def _set(self, device: Device | None) -> None:
        host = self._host
        if device != host.kernel.site_device:
            host.kernel.site_device = device
            host.links.changed(f"{host.name} has a tunnel to {' '.join(sorted(device.peers)) if device else 'nobody'}")


def host_at(source: Host, address: str) -> Host | None:
    """Where a packet of `source` arrives, if the links let it pass."""
    hosts, site = source.links.hosts, source.site.name
    near = next((each for each in hosts if each.address == address and each.site.name == site), None)
    if near is None and (device := source.kernel.site_device) is not None and _is_inside(device, address):
        hop = _hop(source, device.address, address)
        relayed = hop is not None and hop.kernel.site_device.address != address
        return _hop(hop, device.address, address) if relayed else hop
    return near or next((each for each in hosts if each.site.inbound and each.site.outside_address == address), None)


def source_address(source: Host, address: str) -> str:
    """As the host at `address` sees it."""
    if (device := source.kernel.site_device) is not None and _is_inside(device, address):
        return device.address
    far = host_at(source, address) if source.site.name else None
    return source.address if far is None or far.site.name == source.site.name else source.site.outside_address


def _is_inside(device: Device, address: str) -> bool:
    return address.split(".")[:2] == device.address.split(".")[:2]


def _hop(host: Host, source: str, destination: str) -> Host | None:
    """The next host, if both know each other's key, one can dial the other, and it takes that source from `host`."""
    ours = host.kernel.site_device
    out = ours.peer_for(destination)
    for far in host.links.hosts if out is not None else ():
        theirs = far.kernel.site_device
        if theirs is not None and theirs.public_key == out.public_key:
            back = theirs.peer_for(source)
            if back is None or back.public_key != ours.public_key or not host.links.passes(host, far):
                return None
            dialled = (out.endpoint and host_at(host, out.endpoint) is far) or (
                back.endpoint and host_at(far, back.endpoint) is host
            )
            return far if dialled else None
    return None
