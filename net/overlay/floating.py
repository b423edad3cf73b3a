"""Adds, removes and announces this host's floating addresses, which move between hosts like keepalived's VIPs.

Each address has a lifetime (IFA_CACHEINFO, the kernel's `include/uapi/linux/if_addr.h`) and must be renewed. It
therefore expires if fairwayd hangs, is killed or loses contact with the cluster.
"""

from __future__ import annotations

import contextlib
import errno
import socket
import struct
from collections.abc import Collection, Mapping

from net.errors import KernelError, NetworkError
from net.netlink.addresses import list_addresses
from net.netlink.pyroute2 import rtnl
from net.netlink.routes import family_of, pack_address, unpack_address
from net.netlink.socket import (
    NETLINK_ROUTE,
    NLM_F_CREATE,
    NLM_F_REPLACE,
    Netlink,
    Reply,
    Request,
    attribute,
    attribute_map,
)
from net.overlay.address_conflict import who_answers
from net.overlay.floating_plan import InterfaceAddress, announcements, device_for

_HEADER = struct.Struct("=BBBBI")
_CACHE_INFO = struct.Struct("=IIII")  # preferred and valid seconds, and two times that the kernel fills in
_IFA_ADDRESS = 1
_IFA_LOCAL = 2
_IFA_CACHEINFO = 6
_IFA_F_NODAD = 0x02


class FloatingAddresses:
    """Tracks the floating addresses that this host holds. Opens nothing until used. Not thread-safe."""

    def __init__(self) -> None:
        self._device_by_address: dict[str, int] = {}  # address -> device
        self._last_device: dict[str, int] = {}  # also covers addresses that have been released

    @property
    def held(self) -> frozenset[str]:
        return frozenset(self._device_by_address)

    def hold(self, wanted: Mapping[str, int], underlay_address: str) -> tuple[list[str], list[str]]:
        """Assigns exactly the `wanted` addresses, each with its lifetime in seconds. 0 leaves the lifetime unchanged.

        Returns the newly added addresses and error messages. Blocks for under a millisecond.
        """
        added: list[str] = []
        problems: list[str] = []
        if not wanted and not self._device_by_address:
            return added, problems
        with Netlink(NETLINK_ROUTE) as netlink:
            host_addresses = [entry for reply in netlink.dump(list_addresses()) if (entry := _read(reply)) is not None]
            for address in sorted(self._device_by_address.keys() - wanted.keys()):
                self._release(netlink, address, problems)
            for address, seconds in sorted(wanted.items()):
                if not seconds:
                    continue
                others = [existing for existing in host_addresses if existing.address != address]
                device = device_for(address, others, underlay_address)
                if device is None:
                    problems.append(f"floating address {address}: no interface of this host has {underlay_address}")
                    continue
                if self._device_by_address.get(address, device) != device:
                    self._release(netlink, address, problems)
                try:
                    netlink.execute(_new_address(address, device, seconds))
                except KernelError as error:
                    problems.append(str(error))
                    continue
                is_present = any(
                    (existing.device, existing.address) == (device, address) for existing in host_addresses
                )
                if address not in self._device_by_address or not is_present:
                    added.append(address)
                self._device_by_address[address] = self._last_device[address] = device
        return added, problems

    def adopt(self, addresses: Collection[str]) -> None:
        """Takes over the given addresses if an earlier process left them on an interface. Raises NetworkError."""
        with Netlink(NETLINK_ROUTE) as netlink:
            for entry in filter(None, map(_read, netlink.dump(list_addresses()))):
                if entry.address in addresses and entry.prefix_bits == 8 * len(pack_address(entry.address)):
                    self._device_by_address[entry.address] = self._last_device[entry.address] = entry.device

    def rival(self, address: str, seconds: float) -> str:
        """Returns the MAC of another machine that answers for an address that is or was here, or "".

        Blocks for up to `seconds`. Any thread may call it.
        """
        with contextlib.suppress(OSError):  # its interface is gone
            return who_answers(socket.if_indextoname(self._last_device.get(address, 0)), address, seconds)
        return ""

    def announce(self, address: str) -> None:
        """Sends a gratuitous ARP or a neighbour advertisement for the address. Raises NetworkError."""
        device = self._device_by_address.get(address)
        if device is None:
            return
        try:
            with socket.socket(socket.AF_PACKET, socket.SOCK_RAW) as link:
                link.bind((socket.if_indextoname(device), 0))
                # Do not read the MAC from /sys, which may show another network namespace.
                mac: bytes = link.getsockname()[4]
                for frame in announcements(address, mac):
                    link.send(frame)
        except OSError as error:
            raise NetworkError(f"announce {address} to the neighbours: {error}") from error

    def _release(self, netlink: Netlink, address: str, problems: list[str]) -> None:
        device = self._device_by_address.pop(address)
        for _, error in netlink.execute_all([_delete_address(address, device)]):
            if error.code not in (errno.EADDRNOTAVAIL, errno.ENODEV):  # it expired, or its interface is gone
                problems.append(str(error))


def _new_address(address: str, device: int, seconds: int) -> Request:
    packed = pack_address(address)
    body = _header(address, device, _IFA_F_NODAD if len(packed) == 16 else 0)
    body += attribute(_IFA_LOCAL, packed) + attribute(_IFA_ADDRESS, packed)
    # A preferred lifetime of 0 keeps the host from using it as the source of its own connections (RFC 6724, rule 3).
    body += attribute(_IFA_CACHEINFO, _CACHE_INFO.pack(0, seconds, 0, 0))
    return Request(
        rtnl.RTM_NEWADDR, NLM_F_CREATE | NLM_F_REPLACE, body, f"put floating address {address} on an interface"
    )


def _delete_address(address: str, device: int) -> Request:
    body = _header(address, device, 0) + attribute(_IFA_LOCAL, pack_address(address))
    return Request(rtnl.RTM_DELADDR, 0, body, f"take floating address {address} away")


def _header(address: str, device: int, flags: int) -> bytes:
    family = family_of(address)
    return _HEADER.pack(family, 32 if family == socket.AF_INET else 128, flags, 0, device)


def _read(reply: Reply) -> InterfaceAddress | None:
    family, prefix_bits, _, _, device = _HEADER.unpack_from(reply.body)
    fields = attribute_map(reply.body, _HEADER.size)
    local = fields.get(_IFA_LOCAL) or fields.get(_IFA_ADDRESS)
    if family not in (socket.AF_INET, socket.AF_INET6) or not local:
        return None
    return InterfaceAddress(device, unpack_address(local), prefix_bits)
