"""Configures this host's floating IP addresses, for as long as the leader is known to consider the host up.

The leader moves an address after `host_down_ms` without a report from its host. The host holds each address under a
*lease* that ends within `host_down_ms` of sending its last acknowledged report. The leader received that report later,
so the lease ends before another host takes the address. The kernel itself then drops the address
(net/overlay/floating.py), whatever fairwayd does.

While the leader is slow or there is none, the host renews its leases by itself, as long as it is not cut off from the
voters (`Failsafe` checks that) and no other machine answers for the address.
"""

from __future__ import annotations

import logging
from collections.abc import Callable

import trio

from daemon.agent.floating_addresses.failsafe import Failsafe
from daemon.node.host.view import HostView
from net.errors import NetworkError
from net.overlay.floating import FloatingAddresses
from net.overlay.floating_plan import valid_seconds

logger = logging.getLogger(__name__)

POLL_INTERVAL_S = 0.25  # while an address is held
ANNOUNCE_AFTER_S = (0.0, 0.3, 1.0, 3.0)  # an announcement may be lost
OVERDUE_SHARE = 0.42  # fraction of the lease after which an acknowledgement is overdue, leaving time to probe
PROBE_SHARE = 0.11  # fraction of the lease to wait for answers to the probes
# Consecutive probe rounds in which the host must not be cut off before it takes an expired address again: a single
# probe can miss its new holder while a partition ends.
RETAKE_ROUNDS_MIN = 3
# The lease on a cluster's only voter. No other host can become leader, so its addresses can outlast a stall or a
# restart of fairwayd.
ONLY_VOTER_LEASE_S = 30.0


class FloatingAgent:
    """Leases floating addresses. It runs beside the leader session, which passes it the acknowledgements."""

    def __init__(
        self,
        kernel: FloatingAddresses,
        view: HostView,
        node_id: str,
        lease_s: float,
        failsafe: Failsafe | None = None,
        majority_silent_s: Callable[[], float] = lambda: 0.0,
    ) -> None:
        """`majority_silent_s` returns how long this host, if it is the leader, has had no response from a majority."""
        self._majority_silent_s = majority_silent_s
        self._view = view
        self._node_id = node_id
        self._lease_s = lease_s
        self._failsafe = failsafe
        self._kernel = kernel
        self._acknowledged_s: float | None = None  # send time of the last acknowledged report
        self._renewed_s: dict[str, float] = {}  # address that this host is entitled to -> when its lease began
        self._in_kernel_s: dict[str, float] = {}  # the same, as last applied to the kernel
        self._yielded_s: dict[str, float] = {}  # address -> when another machine answered for it
        self._connected_rounds = 0  # consecutive rounds without a leader in which the host was not cut off
        self._assigned_here: list[str] = []  # assigned by the cluster, as of the last pass
        self._wake = trio.Event()
        self._problems: list[str] = []

    def changed(self) -> None:
        """Signals that the view has changed."""
        self._wake.set()

    def acknowledged(self, sent_s: float) -> None:
        """Records that the leader received the report sent at `sent_s` (trio's clock)."""
        # A leader that is cut off still acknowledges its own reports, while other hosts consider it unreachable.
        self._acknowledged_s = min(sent_s, trio.current_time() - self._majority_silent_s())
        if self._failsafe is not None:
            self._failsafe.forget()
        if self._assigned_here or self._kernel.held:
            self._wake.set()

    async def run(self) -> None:
        """Runs until cancelled; the addresses then expire with their leases."""
        async with trio.open_nursery() as nursery:
            if self._failsafe is not None:
                await self._adopt()
            while True:
                self._wake = trio.Event()
                added_addresses = await self._apply_leases()
                for address in added_addresses:
                    nursery.start_soon(self._announce, address)
                if self._failsafe is not None and await self._renew_without_leader(self._failsafe):
                    continue
                with trio.move_on_after(self._sleep_s()):
                    await self._wake.wait()

    def _sleep_s(self) -> float:
        """Returns the time to sleep.

        It ends when an acknowledgement becomes overdue: the kernel counts a lease in whole seconds, which leaves little
        time for probing after that.
        """
        if not self._renewed_s:
            return float("inf")
        overdue_in_s = max(self._renewed_s.values()) + self._lease_s * OVERDUE_SHARE - trio.current_time()
        return overdue_in_s if 0 < overdue_in_s < POLL_INTERVAL_S else POLL_INTERVAL_S

    async def _adopt(self) -> None:
        """Adopts the addresses that the previous process held; they are then renewed or removed like any other."""
        if not (assigned_addresses := self._assigned_addresses()):
            return
        try:
            await trio.to_thread.run_sync(self._kernel.adopt, assigned_addresses)
        except NetworkError as error:
            logger.warning("%s", error)
        self._renewed_s = dict.fromkeys(self._kernel.held, trio.current_time() - self._lease_s * OVERDUE_SHARE)
        self._in_kernel_s = dict(self._renewed_s)

    async def _renew_without_leader(self, failsafe: Failsafe) -> bool:
        """Renews or releases leases while acknowledgements are overdue. Returns whether any may have changed."""
        started_s = trio.current_time()
        timeout_s = self._lease_s * PROBE_SHARE
        overdue_s = started_s - self._lease_s * OVERDUE_SHARE
        if not self._renewed_s or (self._acknowledged_s is not None and self._acknowledged_s > overdue_s):
            self._connected_rounds = 0
            return False
        rivals: dict[str, str] = {}  # address -> another machine that answers for it, or ""

        async def probe(address: str) -> None:
            rivals[address] = await trio.to_thread.run_sync(self._kernel.rival, address, timeout_s)

        async with trio.open_nursery() as nursery:
            for address in self._renewed_s:
                nursery.start_soon(probe, address)
            cut_off = await failsafe.is_cut_off([node for node in self._view.nodes if node.voter], timeout_s)
        await trio.sleep_until(started_s + timeout_s)
        self._connected_rounds = 0 if cut_off else self._connected_rounds + 1
        for address, rival in rivals.items():
            if rival:
                logger.warning("%s answers for the floating address %s, and the leader does not answer", rival, address)
                del self._renewed_s[address]
                self._yielded_s[address] = started_s
            elif self._connected_rounds >= (1 if address in self._kernel.held else RETAKE_ROUNDS_MIN):
                self._renewed_s[address] = started_s
        return not cut_off or any(rivals.values())

    async def _apply_leases(self) -> list[str]:
        """Applies the leases to the kernel, and returns the newly added addresses."""
        local_node = self._view.node(self._node_id)
        held_before = self._kernel.held
        self._assigned_here = self._assigned_addresses() if local_node is not None else []
        self._follow_leader()
        only_voter = bool(self._assigned_here) and [node.meta.id for node in self._view.nodes if node.voter] == [
            self._node_id
        ]
        lease_s = max(self._lease_s, ONLY_VOTER_LEASE_S) if only_voter else self._lease_s
        lifetimes = {}
        for held_address, renewed_s in self._renewed_s.items():
            remaining_s = renewed_s + lease_s - trio.current_time()
            if remaining_s > POLL_INTERVAL_S:
                needs_update = renewed_s != self._in_kernel_s.get(held_address) or held_address not in held_before
                lifetimes[held_address] = valid_seconds(remaining_s) if needs_update else 0
        self._in_kernel_s = dict(self._renewed_s)
        try:
            address = local_node.address if local_node is not None else ""
            added_addresses, problems = await trio.to_thread.run_sync(self._kernel.hold, lifetimes, address)
        except NetworkError as error:
            added_addresses = []
            problems = [str(error)]
        for problem in problems:
            if problem not in self._problems:
                logger.warning("%s", problem)
        self._problems = problems
        for held_address in sorted(held_before - self._kernel.held):
            logger.info("floating address %s is not here any more", held_address)
        return added_addresses

    def _follow_leader(self) -> None:
        """Ends the leases of addresses that are no longer assigned here, and renews the rest on an acknowledgement."""
        self._renewed_s = {
            address: since_s for address, since_s in self._renewed_s.items() if address in self._assigned_here
        }
        self._yielded_s = {
            address: since_s for address, since_s in self._yielded_s.items() if address in self._assigned_here
        }
        for address in self._assigned_here:
            last_s = self._renewed_s.get(address, self._yielded_s.get(address, float("-inf")))
            if self._acknowledged_s is not None and self._acknowledged_s > last_s:
                self._renewed_s[address] = self._acknowledged_s

    def _assigned_addresses(self) -> list[str]:
        return [
            key.partition("/")[2]
            for key, item in self._view.items_of("floating")
            if item.floating.holder_id == self._node_id
        ]

    async def _announce(self, address: str) -> None:
        logger.info("floating address %s is here now", address)
        started_s = trio.current_time()
        for after_s in ANNOUNCE_AFTER_S:
            await trio.sleep_until(started_s + after_s)
            if address not in self._kernel.held:
                return
            try:
                self._kernel.announce(address)
            except NetworkError as error:
                logger.warning("%s", error)
