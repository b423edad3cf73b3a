"""Writes audit records for calls of the control API: changes, actions that write nothing (such as exec), and refusals.

A method's `rule` declares the right (`verb`) that it needs, its scope, and whether it mutates. `call.member` is this
voter's Raft member, whose `store` is not filtered by the caller's rights.
"""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator, Sequence
from dataclasses import replace
from typing import Any

import grpc
import trio

from daemon.access.audit.details import app_named, describe_changes, describe_objects, describe_request, is_dry_run
from daemon.access.audit.masking import safe_text
from daemon.access.audit.recorder import Recorder, is_recording, new_record
from daemon.access.call import Call
from daemon.access.history import REQUESTED_TENANT_KEY, record_owner
from daemon.node.effects import has_had_effect
from daemon.node.errors import Kind, NotLeading, Refused
from daemon.node.rpc.service import Receive
from proto.audit_pb2 import AuditRecord
from proto.rules.callers import Scope
from proto.rules.metadata import ALL_TENANTS, EXPIRED, MISSING_RIGHT, REVOKED
from proto.rules.roles import Verb
from raft.store import OPERATIONS_MAX, Store
from raft.transaction import TransactionBuilder
from spec.app import DEFAULT_TENANT

ADMIN_WAIT_S_MAX = 2.0  # how long an admin's call waits for its record to be stored
WAIT_S_MAX = 10.0  # the same for other callers: long enough for an election
REFUSAL_WAIT_S_MAX = 1.0
OPERATION_BYTES_MAX = 192  # overhead of one operation in a transaction, in addition to its object
RECORD_BYTES_MAX = 16 << 10

_RIGHTS_CODES = (MISSING_RIGHT, REVOKED, EXPIRED)
_UNRECORDED_METHODS = (
    "GetContext",
)  # clients call it before each command's real call, whose refusal is recorded instead
NOT_STORED = "the audit log cannot be written"


@contextlib.asynccontextmanager
async def audited(recorder: Recorder, call: Call, request: Any) -> AsyncIterator[tuple[Call, Any]]:
    """Wraps a call in order to audit it. It is registered as an interceptor of the control API."""
    if not is_recording(call.member.store) or call.method.descriptor.name in _UNRECORDED_METHODS:
        yield call, request
        return
    audit = _CallAudit(recorder, call, request)
    try:
        yield replace(call, auditor=audit), audit.receive if call.method.descriptor.client_streaming else request
    except Exception as error:
        if (refused := _refusal_in(error)) is not None:
            await audit.record_refusal(refused)
        raise
    else:
        await audit.ended()
    finally:
        audit.close()


class _CallAudit:
    """Implements `Auditor` for one call."""

    def __init__(self, recorder: Recorder, call: Call, request: Any) -> None:
        self._recorder = recorder
        self._call = call
        self._receive: Receive | None = request if call.method.descriptor.client_streaming else None
        self._description: AuditRecord | None = None
        self._request = None if self._receive is not None else request
        self._action_recorded = False  # whether `record_action` was called
        self._planned_record_ids: list[str] = []  # ids of records that were planned, and may have been committed
        self._oversized_record: AuditRecord | None = None  # a record that did not fit into its transaction
        request_id = getattr(self._request, "request_id", "")
        leader_state = call.leadership.current
        self._is_retry = leader_state is not None and leader_state.writer.has_committed(request_id)
        if call.method.rule.verb is not Verb.VIEW and self._request is not None:
            self._describe()  # before the handler changes the request

    async def receive(self) -> Any:
        assert self._receive is not None
        message = await self._receive()
        if self._request is None and message is not None:
            self._request = message
            self._describe()
        return message

    def with_record(self, call: Call, builder: TransactionBuilder, store: Store) -> TransactionBuilder:
        self._call = call
        changes = list(builder.changes(store.get))
        if not changes:
            return builder
        record = self._record()
        describe_changes(record, changes, call.method.rule.scope)
        size_bytes = builder.size_bytes + len(builder) * OPERATION_BYTES_MAX + RECORD_BYTES_MAX
        # The transaction needs space for two more operations: the record, and one that the writer may add.
        if len(builder) + 2 > OPERATIONS_MAX or size_bytes > call.member.settings.transaction_bytes_max:
            self._oversized_record = record
            return builder
        self._planned_record_ids.append(record.meta.id)
        return builder.create(record)

    async def record_action(self, call: Call, subjects: Sequence[Any]) -> None:
        self._call = call
        self._action_recorded = True
        if is_dry_run(self._request):
            return
        record = self._record()
        is_admin = call.access.rights.is_admin
        describe_objects(record, subjects, call.method.rule.scope)
        if not await self._recorder.store(record, ADMIN_WAIT_S_MAX if is_admin else WAIT_S_MAX) and not is_admin:
            record.outcome = AuditRecord.OUTCOME_FAILED
            record.reason = NOT_STORED
            raise Refused(f"{NOT_STORED}, so only admins may do this for now; try again", Kind.UNAVAILABLE)

    async def ended(self) -> None:
        """Records a successful call. A method that may change something leaves a record even if it wrote nothing."""
        needs_no_record = (
            self._action_recorded or self._planned_record_ids or self._is_retry or is_dry_run(self._request)
        )
        if self._oversized_record is not None or (self._call.method.rule.mutates and not needs_no_record):
            record = self._oversized_record or self._record()
            self._oversized_record = None
            await self._recorder.store(record, ADMIN_WAIT_S_MAX)

    async def record_refusal(self, refused: Refused) -> None:
        is_refusal = refused.kind is Kind.DENIED or refused.code in _RIGHTS_CODES
        if refused.kind is Kind.UNAVAILABLE and not is_refusal:
            if isinstance(refused, NotLeading) and not has_had_effect():
                self._oversized_record = None
            return  # the call is retried, by this host or by the caller
        self._oversized_record = None
        if not is_refusal and not self._is_failure():
            return
        if self._request is None:
            with trio.move_on_after(REFUSAL_WAIT_S_MAX), contextlib.suppress(Refused, grpc.RpcError, OSError):
                await self.receive()
        record = self._record()
        record.outcome = AuditRecord.OUTCOME_REFUSED if is_refusal else AuditRecord.OUTCOME_FAILED
        record.reason = _reason(refused)
        await self._recorder.store(record, REFUSAL_WAIT_S_MAX)

    def close(self) -> None:
        if self._oversized_record is not None:  # the transaction may or may not have been committed
            self._recorder.add(self._oversized_record)

    def _is_failure(self) -> bool:
        """Returns whether the call failed before it did anything, and would have been recorded on success."""
        rule = self._call.method.rule
        table = self._call.member.store.table(AuditRecord)
        is_audited = (rule.mutates or rule.verb not in (Verb.VIEW, Verb.DEPLOY)) and not is_dry_run(self._request)
        return (
            is_audited
            and not self._action_recorded
            and not any(record_id in table for record_id in self._planned_record_ids)
        )

    def _describe(self) -> AuditRecord:
        self._description = AuditRecord(action=self._call.method.python_name.replace("_", "-"))
        if self._request is not None:
            describe_request(self._description, self._request)
        return self._description

    def _record(self) -> AuditRecord:
        call = self._call
        description = self._description or self._describe()
        store = call.member.store
        caller = call.caller
        requested_tenant = caller.tenant or call.named_tenant or description.details.get("app.tenant", "")
        actor, tenant = record_owner(store, caller, call.method.rule, requested_tenant)
        record = new_record(actor, description.action, caller.origin or call.node_name(call.identity.node_id), tenant)
        record.MergeFrom(description)
        record.details.pop("app.tenant", None)
        if requested_tenant not in ("", ALL_TENANTS, tenant) and call.method.rule.scope is not Scope.CLUSTER:
            record.details[REQUESTED_TENANT_KEY] = safe_text(requested_tenant)
        if caller.region:
            record.details["region"] = safe_text(caller.region)
        record.app = (
            app_named(store, tenant or DEFAULT_TENANT, record.target) if call.method.rule.scope is Scope.TENANT else ""
        )
        return record


def _reason(refused: Refused) -> str:
    """Returns the reason to record: usually just the code or kind, as messages may quote values of the request."""
    if refused.code == MISSING_RIGHT and refused.kind is Kind.DENIED:
        return safe_text(refused.message.partition(";")[0])
    return refused.code or refused.kind.value


def _refusal_in(error: BaseException) -> Refused | None:
    if isinstance(error, BaseExceptionGroup):
        return next(filter(None, map(_refusal_in, error.exceptions)), None)
    return error if isinstance(error, Refused) else None
