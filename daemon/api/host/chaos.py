"""Faults that an experiment holds on this host."""

from __future__ import annotations

from daemon.chaos.on_host import HostFaults
from daemon.rpc.caller import Caller
from daemon.rpc.service import Send
from proto.chaos_pb2 import HoldFaultRequest


class ChaosApi:
    def __init__(self, faults: HostFaults) -> None:
        self._faults = faults

    async def hold_fault(self, request: HoldFaultRequest, caller: Caller, send: Send) -> None:
        await self._faults.hold(request, send)
