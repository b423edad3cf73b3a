"""A host's part in maintenance: runs programs for the leader, verifies itself, and reports what updates it needs."""

from __future__ import annotations

import logging
import subprocess

import trio

from daemon.agent.reports import Reports
from daemon.doctor.prober import SMALL_PACKET_BYTES
from daemon.doctor.subject import Subject
from daemon.host.conditions import REBOOT_NEEDED, SECURITY_UPDATES
from daemon.maintenance.programs import Programs
from daemon.rpc.asking import ask_each
from daemon.upgrade.fetching import PackageFetcher
from proto import maintenance_pb2 as maintenance
from proto import objects_pb2 as objects
from proto.process import beat
from spec.words import names_text

logger = logging.getLogger(__name__)

LOOK_S = 30.0  # whether packages have changed
REBOOT_LOOK_S = 600.0  # programs are restarted without that
PROBED_HOSTS_MAX = 8


class HostMaintenance:
    """`run` it."""

    def __init__(self, programs: Programs, subject: Subject, reports: Reports, packages: PackageFetcher) -> None:
        self.packages = packages
        self._programs = programs
        self._system = subject.system
        self._subject = subject
        self._reports = reports

    async def run(self) -> None:
        """Keeps the host's conditions current, until cancelled."""
        known: tuple[int, ...] = ()
        due_s = 0.0
        while True:
            try:
                stamp = await trio.to_thread.run_sync(self._system.packages_stamp, abandon_on_cancel=True)
                changed, known = stamp != known, stamp
                if changed or trio.current_time() >= due_s:
                    due_s = trio.current_time() + REBOOT_LOOK_S
                    await self._reboot_needed()
                if changed:
                    packages = await trio.to_thread.run_sync(self._system.security_updates, abandon_on_cancel=True)
                    self._report(SECURITY_UPDATES, f"for {names_text(packages, 'packages')}" if packages else "")
            except (OSError, subprocess.SubprocessError) as error:
                logger.warning("cannot tell which updates this host needs: %s", error)
            await beat.sleep(LOOK_S)

    async def run_program(self, request: maintenance.RunProgramRequest) -> maintenance.ProgramStatus:
        if request.HasField("package") and not await trio.to_thread.run_sync(self._programs.was_started, request):
            request.command = self.packages.command(request.package)
        node = self._subject.view.node(self._subject.identity.node_id)
        return await trio.to_thread.run_sync(self._programs.run, request, node.meta.name if node is not None else "")

    async def read_log(self, request: maintenance.ReadMaintenanceLogRequest) -> maintenance.ReadMaintenanceLogReply:
        data = await trio.to_thread.run_sync(self._programs.read_output, request.run_id, request.offset_bytes)
        return maintenance.ReadMaintenanceLogReply(data=data)

    async def verify(self) -> maintenance.VerifyHostReply:
        return maintenance.VerifyHostReply(problems=await self._problems(), reboot_needed=await self._reboot_needed())

    async def _problems(self) -> list[str]:
        """What keeps tasks from working here."""
        subject = self._subject
        if not subject.connected():
            return ["it has no session with the leader"]
        if subject.runtime.error or not subject.runtime.version:
            return [f"containerd: {subject.runtime.error or 'it does not answer'}"]
        if subject.network_agent.error or subject.network.desired is None:
            return [f"network: {subject.network_agent.error or 'it is not set up'}"]
        problems = [] if await subject.network.names_answer() else ["its name server does not answer"]

        async def probe(node: objects.Node) -> None:
            if await subject.network.probe(node.network.tunnel_address, SMALL_PACKET_BYTES) is None:
                problems.append(f"it does not reach {node.meta.name} over the overlay")

        peers = [
            node
            for node in subject.view.nodes
            if node.meta.id != subject.identity.node_id
            and node.state == objects.NODE_STATE_READY
            and node.availability == objects.AVAILABILITY_ACTIVE
        ]
        await ask_each(peers[:PROBED_HOSTS_MAX], probe)
        return sorted(problems)

    async def _reboot_needed(self) -> bool:
        reasons = await trio.to_thread.run_sync(self._system.reboot_reasons, abandon_on_cancel=True)
        self._report(REBOOT_NEEDED, "; ".join(reasons))
        return bool(reasons)

    def _report(self, kind: str, message: str) -> None:
        self._reports.conditions(kind, [objects.NodeCondition(kind=kind, message=message)] if message else [])
