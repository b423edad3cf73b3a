"""Configures the kernel's WireGuard over generic netlink.

Formats: the kernel's `include/uapi/linux/{genetlink,wireguard}.h`. Messages are packed without pyroute2, since a host
may have a thousand peers.
"""

from __future__ import annotations

import errno
import socket
import struct
from collections.abc import Iterable, Sequence

from net.errors import KernelError, NetworkError
from net.netlink import links
from net.netlink.socket import (
    NETLINK_ROUTE,
    NLM_F_CREATE,
    NLM_F_EXCL,
    Netlink,
    Reply,
    Request,
    attribute,
    attribute_map,
    attributes,
    nest,
    string,
    u8,
    u32,
)
from net.overlay.wireguard_plan import Observed, Peer

PROTOCOL_GENERIC = 16
PEERS_PER_MESSAGE_MAX = 200  # each takes at most 140 bytes, and one attribute holds 64 KiB

_HEADER = struct.Struct("=BBxx")  # genlmsghdr
_LINK_HEADER_BYTES = 16
_ID_CONTROL = 0x10
_GET_FAMILY = 3
_FAMILY_ID = 1
_FAMILY_NAME = 2

_FAMILY = "wireguard"
_VERSION = 1
_GET_DEVICE = 0
_SET_DEVICE = 1

_IFNAME = 2
_PRIVATE_KEY = 3
_LISTEN_PORT = 6
_PEERS = 8

_PEER_PUBLIC_KEY = 1
_PEER_FLAGS = 3
_PEER_ENDPOINT = 4
_PEER_KEEPALIVE = 5
_PEER_ALLOWED_IPS = 9

_PEER_REMOVE = 1
_PEER_REPLACE_ALLOWED_IPS = 2

_ALLOWED_FAMILY = 1
_ALLOWED_ADDRESS = 2
_ALLOWED_BITS = 3


def new_link(name: str) -> Request:
    body = bytes(_LINK_HEADER_BYTES) + string(3, name) + nest(18, string(1, "wireguard"))
    return Request(links.NEWLINK, NLM_F_CREATE | NLM_F_EXCL, body, f"make WireGuard device {name}")


def find_family() -> Request:
    return Request(_ID_CONTROL, 0, _HEADER.pack(_GET_FAMILY, 1) + string(_FAMILY_NAME, _FAMILY), "look for WireGuard")


def read_family(reply: Reply) -> int:
    """Returns WireGuard's generic netlink family id."""
    number: int = struct.unpack("=H", attribute_map(reply.body, _HEADER.size)[_FAMILY_ID])[0]
    return number


def set_identity(family: int, name: str, private_key: bytes, port: int) -> Request:
    body = _head(_SET_DEVICE, name) + attribute(_PRIVATE_KEY, private_key) + _u16(_LISTEN_PORT, port)
    return Request(family, 0, body, f"give WireGuard device {name} its key and port {port}")


def set_peers(
    family: int, name: str, put: Iterable[Peer], removed: Iterable[bytes], keepalive_seconds: int = 0
) -> list[Request]:
    """Builds the requests that update peers, with at most PEERS_PER_MESSAGE_MAX in each."""
    packed = [_removal_attribute(key) for key in removed] + [_peer(peer, keepalive_seconds) for peer in put]
    return [
        Request(
            family,
            0,
            _head(_SET_DEVICE, name) + nest(_PEERS, *packed[start : start + PEERS_PER_MESSAGE_MAX]),
            f"tell WireGuard device {name} its peers",
        )
        for start in range(0, len(packed), PEERS_PER_MESSAGE_MAX)
    ]


def get_device(family: int, name: str) -> Request:
    return Request(family, 0, _head(_GET_DEVICE, name), f"read WireGuard device {name}")


def read_device(replies: Sequence[Reply]) -> Observed:
    """Decodes a device. A long list of peers spans several messages, and one peer may span two."""
    private_key = b""
    port = 0
    peers: dict[bytes, Peer] = {}
    for reply in replies:
        fields = attribute_map(reply.body, _HEADER.size)
        private_key = fields.get(_PRIVATE_KEY, private_key)
        if _LISTEN_PORT in fields:
            port = struct.unpack("=H", fields[_LISTEN_PORT])[0]
        for _, data in attributes(fields.get(_PEERS, b"")):
            peer = _read_peer(attribute_map(data))
            earlier = peers.get(peer.public_key)
            if earlier is not None:
                peer = earlier._replace(inner=earlier.inner or peer.inner)
            peers[peer.public_key] = peer
    return Observed(private_key if any(private_key) else b"", port, peers)


class InKernel:
    """Manages kernel devices. Blocking and not thread-safe. Raises NetworkError if the kernel has no WireGuard."""

    kind = "wireguard"

    def __init__(self) -> None:
        self._route_netlink = Netlink(NETLINK_ROUTE)
        self._generic_netlink: Netlink | None = None
        self._family = 0

    def close(self) -> None:
        self._route_netlink.close()
        if self._generic_netlink is not None:
            self._generic_netlink.close()

    def make(self, name: str) -> None:
        """Creates the device. Raises KernelError with EOPNOTSUPP if this kernel has no WireGuard."""
        self._route_netlink.execute(new_link(name))

    def observe(self, name: str) -> Observed | None:
        try:
            return read_device(self._open().dump(get_device(self._family, name)))
        except KernelError as error:
            if error.code in (errno.ENODEV, errno.ENOENT, errno.EOPNOTSUPP):
                return None
            raise

    def set_identity(self, name: str, private_key: bytes, port: int) -> None:
        self._open().execute(set_identity(self._family, name, private_key, port))

    def set_peers(self, name: str, put: Iterable[Peer], removed: Iterable[bytes], keepalive_seconds: int = 0) -> None:
        """Updates the peers, like `UserSpace.set_peers`."""
        self._execute_all(set_peers(self._family_number(), name, put, removed, keepalive_seconds))

    def came_up(self, name: str, port: int) -> None:
        """Does nothing, since a kernel device needs no further setup."""

    def remove(self, name: str) -> None:
        reply = self._route_netlink.get(links.get_link(name))
        if reply is not None:
            self._route_netlink.execute(links.delete_link(links.read_link(reply).number, name))

    def _family_number(self) -> int:
        self._open()
        return self._family

    def _open(self) -> Netlink:
        if self._generic_netlink is None:
            generic = Netlink(PROTOCOL_GENERIC)
            reply = generic.get(find_family())
            if reply is None:
                generic.close()
                raise KernelError("look for WireGuard", errno.EOPNOTSUPP)
            self._family = read_family(reply)
            self._generic_netlink = generic
        return self._generic_netlink

    def _execute_all(self, requests: Sequence[Request]) -> None:
        for _, error in self._open().execute_all(requests):
            raise NetworkError(str(error)) from error


def _head(command: int, name: str) -> bytes:
    return _HEADER.pack(command, _VERSION) + string(_IFNAME, name)


def _u16(kind: int, value: int) -> bytes:
    return attribute(kind, struct.pack("=H", value))


def _removal_attribute(key: bytes) -> bytes:
    return nest(0, attribute(_PEER_PUBLIC_KEY, key), u32(_PEER_FLAGS, _PEER_REMOVE))


def _peer(peer: Peer, keepalive_seconds: int) -> bytes:
    parts = [
        attribute(_PEER_PUBLIC_KEY, peer.public_key),
        u32(_PEER_FLAGS, _PEER_REPLACE_ALLOWED_IPS),
        attribute(_PEER_ENDPOINT, _socket_address(peer.endpoint, peer.port)) if peer.endpoint else b"",
        _u16(_PEER_KEEPALIVE, keepalive_seconds),
    ]
    family = socket.AF_INET6 if ":" in peer.inner else socket.AF_INET
    address, bits = peer.allowed
    packed = socket.inet_pton(family, address)
    allowed = (_u16(_ALLOWED_FAMILY, family), attribute(_ALLOWED_ADDRESS, packed), u8(_ALLOWED_BITS, bits))
    return nest(0, *parts, nest(_PEER_ALLOWED_IPS, nest(0, *allowed)))


def _socket_address(address: str, port: int) -> bytes:
    """Encodes a struct sockaddr_in or sockaddr_in6."""
    if ":" in address:
        packed = socket.inet_pton(socket.AF_INET6, address)
        return struct.pack("=H", socket.AF_INET6) + struct.pack(">HI16s", port, 0, packed) + bytes(4)
    return struct.pack("=H", socket.AF_INET) + struct.pack(">H4s8x", port, socket.inet_aton(address))


def _read_peer(peer_fields: dict[int, bytes]) -> Peer:
    endpoint = ""
    port = 0
    inner = ""
    data = peer_fields.get(_PEER_ENDPOINT, b"")
    if len(data) >= 8:
        family = struct.unpack_from("=H", data)[0]
        port = struct.unpack_from(">H", data, 2)[0]
        packed_address = data[8:24] if family == socket.AF_INET6 else data[4:8]
        endpoint = socket.inet_ntop(family, packed_address)
    for _, allowed in attributes(peer_fields.get(_PEER_ALLOWED_IPS, b"")):
        fields = attribute_map(allowed)
        inner = socket.inet_ntop(struct.unpack("=H", fields[_ALLOWED_FAMILY])[0], fields[_ALLOWED_ADDRESS])
        break
    return Peer(peer_fields[_PEER_PUBLIC_KEY], endpoint, port, inner)
