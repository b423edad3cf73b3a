"""Reports this host's IP routes to a voter, which checks that they do not overlap the cluster's address pools."""

from __future__ import annotations

import trio

from daemon.node.host.system import System
from daemon.node.rpc.caller import Caller
from proto.address_pools_pb2 import ReadHostRoutesReply, ReadHostRoutesRequest
from proto.nodes_pb2 import HostRoute


class HostRoutesApi:
    def __init__(self, system: System) -> None:
        self._system = system

    async def read_host_routes(self, _request: ReadHostRoutesRequest, _caller: Caller) -> ReadHostRoutesReply:
        networks = await trio.to_thread.run_sync(self._system.networks)
        return ReadHostRoutesReply(routes=[HostRoute(cidr=network.cidr, device=network.device) for network in networks])
