"""Deletes audit records that are too old or too many. Runs on the leader."""

from __future__ import annotations

import math
from collections.abc import Sequence
from functools import partial

import trio

from daemon.access.audit.index import TABLE, AuditIndex, Entry
from daemon.access.audit.retention.plan import retention_of, to_delete
from daemon.leader.context import VoterContext
from daemon.leader.loops import Loop
from daemon.state.draft import Draft
from proto import objects_pb2 as objects
from proto.audit_pb2 import AuditRecord
from proto.process import clock
from raft.store import ChangeBatch

POLL_INTERVAL_S = 60.0
DELETE_BATCH_MAX = 1_000
CLOCK_JUMP_S_MIN = 3_600.0
EXPIRY_PAUSE_S = 86_400.0  # nothing expires for this long after a clock jump: a wrong clock must not empty the log


class RetentionController:
    def __init__(self, voter: VoterContext, index: AuditIndex) -> None:
        self._voter = voter
        self._index = index
        self._clock_offset_s = _clock_offset_s()
        self._expiry_resumes_s = -math.inf

    def loop(self) -> Loop:
        return Loop("audit retention", POLL_INTERVAL_S, self._trim, wakes=self._may_be_exceeded, settle_s=1.0)

    def _may_be_exceeded(self, batch: ChangeBatch) -> bool:
        tables = {change.table for change in batch.changes}
        return "clusters" in tables or (TABLE in tables and self._is_full())

    def _is_full(self) -> bool:
        return self._index.size_bytes > retention_of(self._voter.store).bytes_max

    async def _trim(self) -> None:
        await self._index.catch_up()
        retention = retention_of(self._voter.store)
        entries = self._index.entries
        oldest_unix_ms = clock.unix_ms() - retention.age_ms_max if self._trusts_clock() else 0
        if not self._is_full() and all(entry.unix_ms >= oldest_unix_ms for entry in entries[:DELETE_BATCH_MAX]):
            return
        excess_entries = await trio.to_thread.run_sync(to_delete, entries[:], oldest_unix_ms, retention.bytes_max)
        for start in range(0, len(excess_entries), DELETE_BATCH_MAX):
            await self._voter.leading().writer.commit(
                partial(_delete, entries=excess_entries[start : start + DELETE_BATCH_MAX])
            )

    def _trusts_clock(self) -> bool:
        previous_offset_s = self._clock_offset_s
        self._clock_offset_s = _clock_offset_s()
        if self._clock_offset_s - previous_offset_s >= CLOCK_JUMP_S_MIN:
            self._expiry_resumes_s = clock.monotonic_s() + EXPIRY_PAUSE_S
        return clock.monotonic_s() >= self._expiry_resumes_s


def _delete(draft: Draft, entries: Sequence[Entry]) -> None:
    for entry in entries:
        if entry.id in draft.store.table(AuditRecord):
            draft.delete(AuditRecord(meta=objects.Meta(id=entry.id, version=entry.revision)))


def _clock_offset_s() -> float:
    return clock.unix_ms() / 1000 - clock.monotonic_s()
