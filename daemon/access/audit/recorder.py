"""Stores the audit records that are not part of a change's transaction, such as refusals. Runs on every voter.

During a flood, similar records are folded: they are counted in one summary record per time window.
"""

from __future__ import annotations

import logging
import os
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from itertools import islice
from pathlib import Path

import grpc
import trio

from daemon.access.audit.folding import WINDOW_S, Folding
from daemon.access.audit.masking import safe_text
from daemon.leader.context import VoterContext
from daemon.node.errors import Kind, Refused
from daemon.node.host.disk_space import is_full
from daemon.node.ids import new_id
from daemon.node.rpc.errors import refusal
from daemon.state.draft import Draft
from proto.audit_pb2 import AuditRecord, StoreAuditRequest
from proto.process import clock
from proto.process.grpc_trio import call
from proto.rules.levels import ACCESS_LEVEL
from raft.cluster_level import feature_level_of
from raft.store import Store
from spec.audit import record_line

logger = logging.getLogger(__name__)

ANONYMOUS = "anonymous"  # the actor of a caller who has not authenticated
WAITING_MAX = 2_000  # records
BATCH_RECORDS_MAX = 50  # records in one transaction
TRY_S_MAX = 5.0
RETRY_S = 0.5
# Records may use this much of the space that the store reserves for a full disk. The rest is for changes like `rm`.
FULL_DISK_BYTES_MAX = 256 << 10


def is_recording(store: Store) -> bool:
    return feature_level_of(store) >= ACCESS_LEVEL


def new_record(actor: str, action: str, origin: str, tenant: str = "") -> AuditRecord:
    record = AuditRecord(unix_ms=clock.unix_ms(), actor=safe_text(actor), action=action, origin=origin)
    record.meta.id = new_id()
    record.meta.tenant = tenant
    record.outcome = AuditRecord.OUTCOME_ALLOWED
    return record


@dataclass(eq=False)
class _PendingRecord:
    record: AuditRecord
    stored: trio.Event = field(default_factory=trio.Event)
    logged: bool = False

    def log(self, reason: str) -> None:
        if not self.logged:
            logger.warning(
                "audit record %s is not stored (%s): %s", self.record.meta.id, reason, record_line(self.record)
            )
        self.logged = True


class Recorder:
    """Stores audit records. One that cannot be stored goes to the daemon's log, and waits in memory for a retry."""

    def __init__(self, voter: VoterContext, statvfs: Callable[[Path], os.statvfs_result]) -> None:
        self._voter = voter
        self._statvfs = statvfs
        self._pending_records: deque[_PendingRecord] = deque()
        self._folding = Folding()
        self._record_added = trio.Event()
        self._window_ends_s = float("inf")
        self._problem = ""  # why the last attempt to store records failed
        self._full_disk_bytes = 0  # size of the records stored since the disk became full

    def note(
        self, actor: str, action: str, *, origin: str = "", target: str = "", tenant: str = "", refused: str = ""
    ) -> None:
        """Records an action outside the control API, such as a login. Does not wait, and never fails.

        `actor` must be ANONYMOUS unless authenticated, since floods are bounded per actor. `origin` is empty for
        this host. Admins of `tenant` may read the record too. `refused` is the reason, without secrets; empty if
        allowed.
        """
        record = new_record(actor, action, origin or self._voter.node_name(self._voter.identity.node_id), tenant)
        record.target = safe_text(target)
        record.reason = safe_text(refused)
        if refused:
            record.outcome = AuditRecord.OUTCOME_REFUSED
        self.add(record)

    def add(self, record: AuditRecord) -> None:
        self._queue_or_fold(record)

    async def store(self, record: AuditRecord, wait_s_max: float) -> bool:
        """Queues the record, and returns whether it was stored in time.

        For a record that is folded into a summary, this waits for the records that were queued before it.
        """
        pending_record = self._queue_or_fold(record)
        if pending_record is None:
            return True
        with trio.move_on_after(wait_s_max if pending_record in self._pending_records else 0):
            await pending_record.stored.wait()
            return True
        pending_record.log(self._problem or "the leader is slow")
        return False

    async def commit(self, records: Sequence[AuditRecord]) -> None:
        """Commits the records on the leader; idempotent. Raises Refused."""

        def plan(draft: Draft) -> None:
            for record in records:
                if record.meta.id not in draft.store.table(AuditRecord):
                    draft.create(record)

        writer = self._voter.leading().writer
        if self._is_disk_full():
            size_bytes = self._full_disk_bytes + sum(record.ByteSize() for record in records)
            if size_bytes > FULL_DISK_BYTES_MAX:
                raise Refused("the leader's disk is full", Kind.EXHAUSTED)
            self._full_disk_bytes = size_bytes
        else:
            self._full_disk_bytes = 0
        await writer.commit(plan)

    async def run(self) -> None:
        """Stores queued records until cancelled."""
        try:
            while True:
                self._record_added = trio.Event()
                if trio.current_time() >= self._window_ends_s:
                    self._end_window()
                if not self._pending_records:
                    with trio.move_on_at(self._window_ends_s):
                        await self._record_added.wait()
                elif not await self._store_pending():
                    await trio.sleep(RETRY_S)
        except trio.Cancelled:
            self._end_window()
            for pending_record in self._pending_records:
                pending_record.log("the daemon stops")
            raise

    def _is_disk_full(self) -> bool:
        try:
            disk = self._statvfs(self._voter.member.settings.state_folder)
        except OSError:
            return False
        return is_full(disk)

    def _queue_or_fold(self, record: AuditRecord) -> _PendingRecord | None:
        """Queues or folds the record. Returns the entry to wait for, if any."""
        if not is_recording(self._voter.store):
            return None
        self._window_ends_s = min(self._window_ends_s, trio.current_time() + WINDOW_S)
        self._record_added.set()
        if self._folding.folds(record):
            return self._pending_records[-1] if self._pending_records else None
        return self._queue(record)

    def _queue(self, record: AuditRecord) -> _PendingRecord:
        pending_record = _PendingRecord(record)
        if len(self._pending_records) < WAITING_MAX:
            self._pending_records.append(pending_record)
        else:
            pending_record.log(f"{WAITING_MAX} others are waiting")
        return pending_record

    def _end_window(self) -> None:
        for summary in self._folding.summaries():
            self._queue(summary)
        self._folding = Folding()
        self._window_ends_s = float("inf")

    async def _store_pending(self) -> bool:
        records = [entry.record for entry in islice(self._pending_records, BATCH_RECORDS_MAX)]
        try:
            await self._send(records)
        except Refused as refused:
            self._problem = refused.message
            for pending_record in self._pending_records:
                pending_record.log(refused.message)
            return False
        self._problem = ""
        for _ in records:
            self._pending_records.popleft().stored.set()
        return True

    async def _send(self, records: Sequence[AuditRecord]) -> None:
        voter = self._voter
        leader = voter.leader()
        if leader is None or leader.node_id == voter.identity.node_id:
            await self.commit(records)
            return
        stub = voter.peers.host(leader.node_id, leader.address, leader.api_port)
        try:
            await call(stub.StoreAudit(StoreAuditRequest(records=records), timeout=TRY_S_MAX))  # type: ignore[arg-type]
        except grpc.aio.AioRpcError as error:
            raise refusal(error, "the leader does not answer") from error
