"""Manages WireGuard interfaces, in the kernel if possible and otherwise with `wireguard-go`."""

from __future__ import annotations

import errno
from collections.abc import Iterable
from pathlib import Path
from typing import Protocol

from net import ipv6_support
from net.errors import KernelError, NetworkError
from net.netlink import addresses, links, tunnels
from net.netlink.addresses import SCOPE_GLOBAL, Address
from net.netlink.socket import NETLINK_ROUTE, Netlink
from net.netlink.tunnels import Link
from net.overlay.wireguard_go import UserSpace
from net.overlay.wireguard_kernel import InKernel
from net.overlay.wireguard_plan import (
    Observed,
    Peer,
)


class Implementation(Protocol):
    """Abstracts over the kernel's WireGuard or wireguard-go. Every method but `observe` raises NetworkError."""

    kind: str  # the link kind that the kernel reports

    def make(self, name: str) -> None: ...
    def observe(self, name: str) -> Observed | None: ...
    def set_identity(self, name: str, private_key: bytes, port: int) -> None: ...
    def set_peers(
        self, name: str, put: Iterable[Peer], removed: Iterable[bytes], keepalive_seconds: int = 0
    ) -> None: ...
    def came_up(self, name: str, port: int) -> None: ...
    def remove(self, name: str) -> None: ...


class WireGuardLinks:
    """Creates, repairs and removes links. Blocking and not thread-safe. Every method raises NetworkError."""

    def __init__(self, run_folder: Path) -> None:
        self._netlink = Netlink(NETLINK_ROUTE)
        self._in_kernel = InKernel()
        self._user_space = UserSpace(run_folder)

    def close(self) -> None:
        self._netlink.close()
        self._in_kernel.close()

    def ensure(self, name: str) -> tuple[Link, Observed, Implementation, bool]:
        """Returns the device's link, state and implementation, and whether it had to be created."""
        link, observed, implementation = self._observe(name)
        if link is not None and observed is not None and implementation is not None:
            return link, observed, implementation, False
        implementation = self._make(name)
        link, observed, _ = self._observe(name)
        if link is None or observed is None:
            raise NetworkError(f"WireGuard device {name} vanished while it was made")
        return link, observed, implementation, True

    def mend(self, link: Link, inner: str, mtu_bytes: int) -> list[str]:
        """Repairs the link so that it is up with the address `inner` and this MTU, and describes what differed."""
        repairs = []
        current_addresses = {
            address
            for reply in self._netlink.dump(addresses.list_addresses(link.number))
            if (address := addresses.read_address(reply)) is not None and address.device == link.number
        }
        settings = {links.CONF_REVERSE_PATH_FILTER: _reverse_path_filter()}
        present_filter = link.settings.get(links.CONF_REVERSE_PATH_FILTER)
        needs_link_setup = not link.up or link.mtu_bytes != mtu_bytes
        if needs_link_setup or present_filter not in (*settings.values(), links.LOOSE_FILTER):
            if ipv6_support.kernel_has_ipv6():
                self._netlink.execute(links.without_ipv6_address(link.number, link.name))
            self._netlink.execute(links.set_link(link.number, link.name, mtu_bytes=mtu_bytes, settings=settings))
            repairs.append(
                f"it was not up with an MTU of {mtu_bytes} bytes"
                if needs_link_setup
                else f"rp_filter was {present_filter}"
            )
        if ":" in inner:
            ipv6_support.turn_on(link.name)
        desired_address = Address(inner, SCOPE_GLOBAL, link.number)
        if desired_address not in current_addresses:
            self._netlink.execute(addresses.new_address(desired_address))
            repairs.append(f"it did not have the address {inner}")
        return repairs

    def _observe(self, name: str) -> tuple[Link | None, Observed | None, Implementation | None]:
        reply = self._netlink.get(links.get_link(name))
        if reply is None:
            return None, None, None
        link = tunnels.read_link(reply)
        by_kind: dict[str, Implementation] = {
            implementation.kind: implementation for implementation in (self._in_kernel, self._user_space)
        }
        implementation = by_kind.get(link.kind)
        if implementation is None:
            raise NetworkError(f"make WireGuard device {name}: there is a device {name} of kind {link.kind}; remove it")
        return link, implementation.observe(name), implementation

    def _make(self, name: str) -> Implementation:
        self.remove(name)
        try:
            self._in_kernel.make(name)
        except KernelError as error:
            if error.code not in (errno.EOPNOTSUPP, errno.ENOTSUP):
                raise
        else:
            return self._in_kernel
        reason = self._user_space.lacking()
        if reason:
            raise NetworkError(f"this kernel has no WireGuard, and {reason}")
        self._user_space.make(name)
        return self._user_space

    def remove(self, name: str) -> None:
        self._user_space.remove(name)
        reply = self._netlink.get(links.get_link(name))
        if reply is not None and tunnels.read_link(reply).kind in (self._in_kernel.kind, self._user_space.kind):
            for _, error in self._netlink.execute_all([links.delete_link(tunnels.read_link(reply).number, name)]):
                if error.code != errno.ENODEV:
                    raise error


def _reverse_path_filter() -> int:
    """Returns the weakest rp_filter (see device.py).

    During a key rotation, a reply may leave by another WireGuard device than the request came in by.
    """
    global_filter = Path("/proc/sys/net/ipv4/conf/all/rp_filter").read_text().strip()
    return 0 if global_filter == "0" else 2
