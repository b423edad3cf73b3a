"""Serves the HTTP proxy's secrets, such as TLS keys, from a voter to other hosts, and this host's proxy statistics."""

from __future__ import annotations

from daemon.leader.context import VoterContext, require_voter
from daemon.network.ingress.secret_server import read_secrets
from daemon.network.ingress.traffic import Traffic
from daemon.node.rpc.caller import Caller, require_node
from proto import http_pb2 as http
from proto.process import clock


class RoutesApi:
    def __init__(self, voter: VoterContext | None, traffic: Traffic) -> None:
        self._voter = voter
        self._traffic = traffic

    async def read_proxy_secrets(
        self, request: http.ReadProxySecretsRequest, caller: Caller
    ) -> http.ReadProxySecretsReply:
        voter = require_voter(self._voter)
        return read_secrets(voter.store, voter.identity, require_node(caller), request, clock.unix_ms())

    async def read_traffic(self, request: http.ReadTrafficRequest, caller: Caller) -> http.ReadTrafficReply:
        return await self._traffic.read(request)
