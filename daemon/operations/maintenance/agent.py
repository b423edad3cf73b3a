"""Runs maintenance programs on this host, verifies its health, and reports which updates it needs.

A program is what a maintenance run executes on a host: a command, a script, a patch, an upgrade or a reboot.
"""

from __future__ import annotations

import logging
import subprocess
from collections.abc import Callable
from dataclasses import dataclass

import trio

from daemon.agent.network.agent import NetworkAgent
from daemon.agent.reports import Reports
from daemon.network.ingress.agent import ProxyAgent
from daemon.node.host.conditions import REBOOT_NEEDED, SECURITY_UPDATES
from daemon.node.host.system import System
from daemon.node.host.updates import RebootNeeds
from daemon.node.host.view import HostView
from daemon.node.rpc.fan_out import ask_each
from daemon.operations.maintenance.programs import Programs
from daemon.operations.upgrade.fetching import PackageFetcher
from net.network import Network
from net.probes.plan import SMALL_PACKET_BYTES
from proto import maintenance_pb2 as maintenance
from proto import objects_pb2 as objects
from proto.process import ticker
from proto.process.signals import Signal
from runtime.runtime import Runtime
from spec.formatting import names_text

logger = logging.getLogger(__name__)

POLL_INTERVAL_S = 30.0  # between checks for changed packages
REBOOT_POLL_S = 600.0  # the need for a reboot can change without a package change
PROBED_HOSTS_MAX = 8


@dataclass(frozen=True)
class VerifiedParts:
    """Holds the parts of a host that must work again before its maintenance is over."""

    node_id: str
    system: System
    runtime: Runtime
    network: Network
    network_agent: NetworkAgent
    view: HostView  # the host's copy of its part of the cluster's state
    connected: Callable[[], bool]  # whether it has a session with a leader
    proxy: ProxyAgent


class MaintenanceAgent:
    """Serves the leader's maintenance calls on this host. `run` must be running."""

    def __init__(self, programs: Programs, host: VerifiedParts, reports: Reports, packages: PackageFetcher) -> None:
        self.packages = packages
        self._programs = programs
        self._system = host.system
        self._host = host
        self._reports = reports
        self._updates = maintenance.SecurityUpdates()
        self._checked_stamp: tuple[int, ...] = ()  # identifies the package state that `_updates` describes
        self._check_requested = Signal()

    async def run(self) -> None:
        """Keeps the host's reports of pending updates and of a needed reboot current, until cancelled."""
        next_reboot_check_s = 0.0
        while True:
            check_requested = self._check_requested.next
            try:
                stamp = await self._packages_stamp()
                if stamp != self._checked_stamp or trio.current_time() >= next_reboot_check_s:
                    next_reboot_check_s = trio.current_time() + REBOOT_POLL_S
                    await self._reboot_needs()
                    if stamp != self._checked_stamp or self._updates.error:
                        self._updates = await self._check_updates()
                        self._checked_stamp = stamp
            except OSError as error:
                logger.warning("cannot tell which updates this host needs: %s", error)
            with trio.move_on_at(ticker.next_tick(POLL_INTERVAL_S)):
                await check_requested.wait()

    async def _packages_stamp(self) -> tuple[int, ...]:
        return await trio.to_thread.run_sync(self._system.packages_stamp, abandon_on_cancel=True)

    async def _check_updates(self) -> maintenance.SecurityUpdates:
        try:
            packages = await trio.to_thread.run_sync(self._system.security_updates, abandon_on_cancel=True)
            held_packages = (
                await trio.to_thread.run_sync(self._system.held_packages, abandon_on_cancel=True) if packages else []
            )
        except (OSError, subprocess.SubprocessError) as error:
            logger.warning("cannot tell which updates this host needs: %s", error)
            return maintenance.SecurityUpdates(error=str(error))
        self._report(SECURITY_UPDATES, f"for {names_text(packages, 'packages')}" if packages else "")
        return maintenance.SecurityUpdates(
            pending=sorted(set(packages) - set(held_packages)), held=sorted(set(packages) & set(held_packages))
        )

    async def run_program(self, request: maintenance.RunProgramRequest) -> maintenance.ProgramStatus:
        if request.HasField("package") and not await trio.to_thread.run_sync(self._programs.was_started, request):
            request.command = self.packages.command(request.package)
        node = self._host.view.node(self._host.node_id)
        return await trio.to_thread.run_sync(self._programs.run, request, node.meta.name if node is not None else "")

    async def read_log(self, request: maintenance.ReadMaintenanceLogRequest) -> maintenance.ReadMaintenanceLogReply:
        data = await trio.to_thread.run_sync(self._programs.read_output, request.run_id, request.offset_bytes)
        return maintenance.ReadMaintenanceLogReply(data=data)

    async def verify(self) -> maintenance.VerifyHostReply:
        """Returns the host's problems, whether it needs a reboot, and its pending security updates.

        The updates come from the last background check in `run`, because apt may take longer than the leader waits.
        """
        problems = await self._problems()
        needs = await self._reboot_needs()
        is_current = await self._packages_stamp() == self._checked_stamp
        if not is_current:
            self._check_requested.set()
        return maintenance.VerifyHostReply(
            problems=problems,
            proxy_error=self._host.proxy.error,
            reboot_needed=bool(needs.reasons),
            newer_kernel=needs.newer_kernel,
            reboot_requested=needs.requested,
            old_libraries=needs.libraries,
            running_kernel=needs.running_kernel,
            updates=self._updates if is_current else maintenance.SecurityUpdates(checking=True),
        )

    async def _problems(self) -> list[str]:
        """Returns the problems that keep tasks from working on this host."""
        host = self._host
        if not host.connected():
            return ["it has no session with the leader"]
        if host.runtime.error or not host.runtime.version:
            return [f"containerd: {host.runtime.error or 'it does not answer'}"]
        if host.network_agent.error or host.network.desired is None:
            return [f"network: {host.network_agent.error or 'it is not set up'}"]
        if host.proxy.is_starting():
            return ["it does not serve routes yet"]
        problems = [] if await host.network.local_dns_answers() else ["its name server does not answer"]

        async def probe(node: objects.Node) -> None:
            if await host.network.probe(node.network.tunnel_address, SMALL_PACKET_BYTES) is None:
                problems.append(f"it does not reach {node.meta.name} over the overlay")

        peers = [
            node
            for node in host.view.nodes
            if node.meta.id != host.node_id
            and node.state == objects.NODE_STATE_READY
            and node.availability == objects.AVAILABILITY_ACTIVE
        ]
        await ask_each(peers[:PROBED_HOSTS_MAX], probe)
        return sorted(problems)

    async def _reboot_needs(self) -> RebootNeeds:
        needs = await trio.to_thread.run_sync(self._system.reboot_needs, abandon_on_cancel=True)
        self._report(REBOOT_NEEDED, "; ".join(needs.reasons))
        return needs

    def _report(self, kind: str, message: str) -> None:
        self._reports.conditions(kind, [objects.NodeCondition(kind=kind, message=message)] if message else [])
