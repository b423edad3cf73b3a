"""Runs the programs and checks with which the leader patches, reboots or upgrades this host."""

from __future__ import annotations

from collections.abc import Callable

from daemon.agent.session.leader_search import Leader
from daemon.node.errors import Kind, Refused
from daemon.node.rpc.caller import Caller, require_node
from daemon.operations.maintenance.agent import MaintenanceAgent
from proto import maintenance_pb2 as maintenance


class MaintenanceApi:
    def __init__(self, leader: Callable[[], Leader | None], maintenance: MaintenanceAgent) -> None:
        self._leader = leader
        self._maintenance = maintenance

    async def run_program(self, request: maintenance.RunProgramRequest, caller: Caller) -> maintenance.ProgramStatus:
        leader = self._leader()
        if leader is None or leader.node_id != require_node(caller):
            raise Refused("only the leader runs programs on hosts", Kind.UNAVAILABLE)
        return await self._maintenance.run_program(request)

    async def read_maintenance_log(
        self, request: maintenance.ReadMaintenanceLogRequest, caller: Caller
    ) -> maintenance.ReadMaintenanceLogReply:
        return await self._maintenance.read_log(request)

    async def verify_host(self, _request: maintenance.VerifyHostRequest, caller: Caller) -> maintenance.VerifyHostReply:
        return await self._maintenance.verify()
