"""Listens to nfnetlink for other programs' changes to Fairway's nftables table, so that it is checked at once.

Each transaction is reported in its own datagrams, which name the sender. Ours are skipped without parsing, which
matters when they hold 20,000 elements.
"""

from __future__ import annotations

from collections.abc import Callable

import trio

from net.netlink.notifications import Notifications
from net.netlink.socket import NETLINK_NETFILTER, own_port_ids
from net.outside_changes_plan import concerns_table

SETTLE_SECONDS = 0.05
_GROUPS = 1 << 7 - 1  # NFNLGRP_NFTABLES is 7


class TableChanges:
    """Watches our table in the network namespace of the thread that creates it. Raises KernelError."""

    def __init__(self, table: str) -> None:
        self._table = table
        self._notifications = Notifications(NETLINK_NETFILTER, _GROUPS, "listen to changes of nftables")

    def close(self) -> None:
        self._notifications.close()

    async def listen(self, on_change: Callable[[], None]) -> None:
        """Calls `on_change` after changes by others, at most every SETTLE_SECONDS, until cancelled."""
        while True:
            await self._notifications.wait()
            if self._read():
                on_change()
            await trio.sleep(SETTLE_SECONDS)

    def _read(self) -> bool:
        """Drains the socket and returns whether a check is needed.

        Lost datagrams count as a change, since comparing the nftables generation is cheap.
        """
        changed = False
        for data in self._notifications.read():
            changed = changed or data is None or concerns_table(data, self._table, own_port_ids)
        return changed
