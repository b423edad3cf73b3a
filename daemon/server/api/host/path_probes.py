"""Sends and awaits the probe packets that test a network path between hosts before it is used."""

from __future__ import annotations

import trio

from daemon.network.path_probes import PROBING_S
from daemon.node.rpc.caller import Caller
from proto.paths_pb2 import AwaitProbesReply, AwaitProbesRequest, SendProbeReply, SendProbeRequest
from proto.process.sockets import Sockets
from proto.rules.paths import SITE_PORT

REPEAT_S = 0.1


class PathProbesApi:
    def __init__(self, sockets: Sockets) -> None:
        self._sockets = sockets

    async def send_probe(self, request: SendProbeRequest, _caller: Caller) -> SendProbeReply:
        with trio.move_on_after(PROBING_S):
            while True:
                self._sockets.send_probe(request.address, request.port, request.probe)
                await trio.sleep(REPEAT_S)
        return SendProbeReply()

    async def await_probes(self, request: AwaitProbesRequest, _caller: Caller) -> AwaitProbesReply:
        port = request.port or SITE_PORT
        received_probes = await self._sockets.await_probes(port, set(request.probes), PROBING_S, ipv6=request.ipv6)
        return AwaitProbesReply(probes=sorted(received_probes))
