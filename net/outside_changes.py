"""Listens to rtnetlink for other programs' changes to Fairway's links, routes and rules, to repair them at once.

This is only a hint. The periodic check finds anything that is missed or misread here.
"""

from __future__ import annotations

import contextlib
import socket
from collections.abc import Callable
from typing import Any

import trio

from net.addresses import tunnel_interface, wireguard_interfaces
from net.netlink.notifications import Notifications
from net.netlink.pyroute2 import LinkEvents, rtnl
from net.netlink.socket import NETLINK_ROUTE, own_port_ids
from net.outside_changes_plan import OwnDevices, affects_own_objects, may_concern

SETTLE_SECONDS = 0.1  # changes usually come in bursts
_GROUPS = (
    rtnl.RTMGRP_LINK
    | rtnl.RTMGRP_NEIGH
    | rtnl.RTMGRP_IPV4_IFADDR
    | rtnl.RTMGRP_IPV4_ROUTE
    | rtnl.RTMGRP_IPV4_RULE
    | rtnl.RTMGRP_IPV6_IFADDR
    | rtnl.RTMGRP_IPV6_ROUTE
    | rtnl.RTMGRP_IPV6_RULE
    | 1 << 24 - 1  # RTNLGRP_IPV4_NETCONF: forwarding
    | 1 << 25 - 1  # RTNLGRP_IPV6_NETCONF
)


class _Events(LinkEvents):
    """Decodes only the notifications that may concern our objects."""

    def __init__(self, own_devices: OwnDevices) -> None:
        super().__init__()
        self._own_devices = own_devices

    def parse_one_message(self, key: int, flags: int, sequence: int, data: bytes, offset: int, length: int) -> Any:
        if not may_concern(key, data, offset, self._own_devices):
            return None
        return super().parse_one_message(key, flags, sequence, data, offset, length)


class OutsideChanges:
    """Watches for changes in the network namespace of the thread that creates it. Raises KernelError."""

    def __init__(self, prefix: str) -> None:
        self._prefix = prefix
        self._notifications = Notifications(NETLINK_ROUTE, _GROUPS, "listen to changes of the network")

    def close(self) -> None:
        self._notifications.close()

    async def listen(self, on_change: Callable[[], None]) -> None:
        """Calls `on_change` after changes by others, at most every SETTLE_SECONDS, until cancelled."""
        while True:
            await self._notifications.wait()
            await trio.sleep(SETTLE_SECONDS)
            if self._read():
                on_change()

    def _read(self) -> bool:
        """Drains the socket and returns whether any message is relevant. Stops decoding at the first that is."""
        wireguard = tuple(number for name in wireguard_interfaces(self._prefix) if (number := _device_index(name)))
        own_devices = OwnDevices(self._prefix, _device_index(tunnel_interface(self._prefix)), own_port_ids, wireguard)
        events = _Events(own_devices)
        changed = False
        for data in self._notifications.read():
            changed = (
                changed
                or data is None
                or any(affects_own_objects(message, own_devices) for message in events.parse(data))
            )
        return changed


def _device_index(name: str) -> int:
    """Returns a device's index, or 0 if it does not exist, for instance because it was just deleted."""
    with contextlib.suppress(OSError):
        return socket.if_nametoindex(name)
    return 0
