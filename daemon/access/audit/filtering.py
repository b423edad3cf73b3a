"""Decides which audit records match a request. Pure."""

from __future__ import annotations

from daemon.access.admission import Access
from daemon.access.history import may_see_record
from proto import audit_pb2 as audit
from raft.store import Store


def is_shown(store: Store, access: Access, request: audit.ListAuditRequest, record: audit.AuditRecord) -> bool:
    return (
        max(record.unix_ms, record.last_unix_ms) >= request.since_unix_ms
        and not 0 < request.until_unix_ms < record.unix_ms
        and request.user in ("", record.actor, record.actor.partition("/")[2])
        and request.app in ("", record.app, *(subject.app for subject in record.objects))
        and (not request.refused or record.outcome == audit.AuditRecord.OUTCOME_REFUSED)
        and may_see_record(store, access, record)
    )
