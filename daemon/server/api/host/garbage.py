"""Reports this host's disk usage and collects its garbage."""

from __future__ import annotations

from daemon.agent.garbage.agent import GarbageCollector
from daemon.node.rpc.caller import Caller
from proto import host_pb2 as host


class GarbageApi:
    def __init__(self, garbage: GarbageCollector) -> None:
        self._garbage = garbage

    async def read_space(self, request: host.ReadSpaceRequest, caller: Caller) -> host.HostSpace:
        return await self._garbage.space(request.items)

    async def collect_garbage(self, request: host.CollectGarbageRequest, caller: Caller) -> host.CollectedGarbage:
        return await self._garbage.collect(request)
