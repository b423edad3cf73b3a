"""Serves the secrets and configs that hosts fetch from a voter for their tasks."""

from __future__ import annotations

from daemon.leader.context import VoterContext, require_voter
from daemon.node.rpc.caller import Caller, require_node
from daemon.server.api.task_secrets import read_contents
from proto import host_pb2 as host


class SecretsApi:
    def __init__(self, voter: VoterContext | None) -> None:
        self._voter = voter

    async def read_task_files(self, request: host.ReadTaskFilesRequest, caller: Caller) -> host.ReadTaskFilesReply:
        node_id = require_node(caller)
        voter = require_voter(self._voter)
        identity = voter.identity
        return read_contents(voter.store, identity.cluster_id, identity.cluster_key, node_id, request.task_id)
