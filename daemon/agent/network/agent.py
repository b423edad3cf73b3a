"""Applies the cluster's state to this host's kernel and DNS, and reports the applied revision."""

from __future__ import annotations

import logging

import trio

from daemon.agent.network.encryption import EncryptionAgent
from daemon.agent.network.plan import NetworkView
from daemon.agent.network.suspensions import has_lost_tasks
from daemon.agent.reports import Reports
from daemon.node.host.view import HostView
from daemon.node.process.watchdog import watched
from net.dns.names import PLANNER as DNS
from net.errors import NetworkError
from net.firewall.faults import PLANNER as FIREWALL
from net.network import Network
from proto import objects_pb2 as objects
from proto.process.background_loops import keep_running
from proto.process.backoff import Backoff
from proto.process.fault_boundary import RetrySchedule
from proto.process.signals import Signal

logger = logging.getLogger(__name__)

INTERVAL_S_MIN = 0.02  # changes that come closer together are applied in one batch
BACK_OFF_S_MIN = 0.2
BACK_OFF_S_MAX = 5.0
LEADER_WAIT_S_MAX = 5.0
CONDITION = "network"


class NetworkAgent:
    """Applies the newest desired network configuration, one update at a time."""

    def __init__(
        self, network: Network, node_id: str, view: HostView, reports: Reports, metadata_service: bool = False
    ) -> None:
        self.error = ""
        self._network = network
        self._view = view
        self._reports = reports
        self._desired = NetworkView(node_id, metadata_service)
        self._encryption = EncryptionAgent(network, reports)
        self._retries = RetrySchedule()
        self._has_lost_tasks = False
        self._applied_revision = 0
        self._applied = Signal()
        self._wake = trio.Event()
        self._running = trio.CancelScope()
        self._stopped = trio.Event()

    def changed(self) -> None:
        """Signals a change of the view that may affect the network."""
        # While the leader counts this host's tasks as lost, other hosts may drop their connections to them. So the
        # tasks' connections are probed (`challenges`) at both the start and the end of that period. The check is made
        # here, since the loop could miss a short period.
        if has_lost_tasks(self._view) != self._has_lost_tasks:
            self._has_lost_tasks = not self._has_lost_tasks
            self._network.challenges.host_returned()
        self._wake.set()

    async def wait_applied(self) -> None:
        """Returns when the kernel reflects the current revision of the cluster state.

        After the cluster is restored from a backup, that revision may be lower than before.
        """
        while self._applied_revision != self._view.revision:
            await self._applied.next.wait()

    async def run(self) -> None:
        """Applies until cancelled. Kernel errors are reported and retried."""
        with self._running:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(keep_running, "WireGuard reports", self._encryption.run)
                nursery.start_soon(self._network.silent_hosts.follow, self.changed)
                await self._keep_applied()
        self._stopped.set()

    async def remove(self) -> None:
        """Removes the network of a host that has left its cluster. Stops the loop first, which would restore it."""
        self._running.cancel()
        await self._stopped.wait()
        await self._network.remove()

    async def _keep_applied(self) -> None:
        await self._wait_for_leader()
        backoff = Backoff(BACK_OFF_S_MIN, BACK_OFF_S_MAX)
        while True:
            self._wake = trio.Event()
            try:
                with watched("network"):
                    await self._apply()
                backoff.reset()
                self.error = ""
            except Exception as error:
                is_new = str(error) != self.error
                self.error = str(error)
                is_bug = not isinstance(error.__cause__ or error, NetworkError | OSError)
                logger.error("the network is not as it should be: %s", error, exc_info=is_bug and is_new)
                with trio.move_on_after(backoff.delay):
                    await self._wake.wait()
                backoff.increase()
                continue
            await trio.sleep(INTERVAL_S_MIN)
            with trio.move_on_at(min(self._retries.due_s, self._desired.gaps.due_s, self._desired.suspensions.due_s)):
                await self._wake.wait()

    async def _wait_for_leader(self) -> None:
        """Waits a while for a leader: after a restart the kernel's configuration is newer than the saved cluster state,
        which is only a fallback."""
        with trio.move_on_after(LEADER_WAIT_S_MAX):
            while not self._view.complete:
                await self._wake.wait()
                self._wake = trio.Event()

    async def _apply(self) -> None:
        revision = self._view.revision
        if retry := self._retries.take(started_s := trio.current_time()):
            self._desired.retry()
        desired = self._desired.desired(self._view, self._network.silent_hosts.node_ids, started_s)
        if desired is None:
            return
        unreadable = self._desired.faults(self._view)
        await self._network.apply(desired, retry)
        firewall_faults = {**self._network.firewall_faults, **unreadable}
        dns_faults = self._network.name_faults
        self._reports.faults(FIREWALL, firewall_faults)
        self._reports.faults(DNS, dns_faults)
        self._retries.passed(started_s, trio.current_time(), has_faults=bool(firewall_faults or dns_faults))
        self._encryption.note(desired.config.encryption)
        self._reports.network(revision)
        self._applied_revision = revision
        self._applied.set()
        conditions = [objects.NodeCondition(kind=CONDITION, message=message) for message in self._network.lacking]
        self._reports.conditions(CONDITION, conditions)
