"""Stores the audit records that another voter sends to the leader."""

from __future__ import annotations

from daemon.access.audit.recorder import BATCH_RECORDS_MAX, Recorder
from daemon.node.errors import Kind, Refused
from daemon.node.rpc.caller import Caller
from proto.audit_pb2 import StoreAuditReply, StoreAuditRequest


class AuditApi:
    def __init__(self, recorder: Recorder | None) -> None:
        self._recorder = recorder

    async def store_audit(self, request: StoreAuditRequest, _caller: Caller) -> StoreAuditReply:
        if self._recorder is None:
            raise Refused("this host is not a voter", Kind.NOT_POSSIBLE)
        if len(request.records) > BATCH_RECORDS_MAX:
            raise Refused(f"at most {BATCH_RECORDS_MAX} records are stored together")
        await self._recorder.commit(request.records)
        return StoreAuditReply()
