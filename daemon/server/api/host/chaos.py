"""Injects a chaos experiment's fault on this host, and keeps it in effect for as long as the call lasts."""

from __future__ import annotations

from daemon.node.rpc.caller import Caller
from daemon.node.rpc.service import Send
from daemon.operations.chaos.agent import ChaosAgent
from proto.chaos_pb2 import HoldFaultRequest


class ChaosApi:
    def __init__(self, faults: ChaosAgent) -> None:
        self._faults = faults

    async def hold_fault(self, request: HoldFaultRequest, caller: Caller, send: Send) -> None:
        await self._faults.hold(request, send)
