"""Implements the control API's method that reads the history of metrics, which is gathered from the hosts."""

from __future__ import annotations

from daemon.access.call import Call
from daemon.monitoring.history.gathering import Gatherer
from daemon.monitoring.history.queries import build_query
from proto.history_pb2 import HISTORY_KIND_HOST, ReadHistoryReply, ReadHistoryRequest
from proto.process import clock
from proto.rules.metadata import ALL_TENANTS
from proto.rules.roles import Verb


class ControlHistory:
    """Runs on any voter, even without a leader."""

    def __init__(self, gatherer: Gatherer) -> None:
        self._gatherer = gatherer

    async def read_history(self, request: ReadHistoryRequest, call: Call) -> ReadHistoryReply:
        if request.kind == HISTORY_KIND_HOST and not call.access.sees_hosts:
            raise call.access.rights.refusal(Verb.VIEW)
        query = build_query(call.store, request, clock.unix_ms(), call.caller.tenant == ALL_TENANTS)
        return await self._gatherer.answer(query)
