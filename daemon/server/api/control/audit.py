"""Implements the control API's methods for the audit log."""

from __future__ import annotations

from copy import deepcopy
from functools import partial

import trio

from daemon.access.audit.filtering import is_shown
from daemon.access.audit.index import AuditIndex
from daemon.access.audit.retention.plan import retention_of
from daemon.access.call import Call
from daemon.node.errors import Refused
from daemon.node.rpc.service import Send
from daemon.state.draft import Draft
from daemon.state.level import require_level
from proto import audit_pb2 as audit
from proto import objects_pb2 as objects
from proto.process import clock
from proto.rules.levels import ACCESS_LEVEL
from raft.store import Store
from spec.audit import retention_problem

IDLE_PAGE_S = 15.0  # interval of empty pages, which show a client that follows the log that the stream is alive


class ControlAudit:
    """Implements the audit methods. Any voter that is up to date lists records; the other methods run on the leader."""

    def __init__(self, index: AuditIndex) -> None:
        self._index = index

    async def list_audit(self, request: audit.ListAuditRequest, call: Call, send: Send) -> None:
        _require_log(call.store)
        index = self._index
        revision = request.after_revision
        await index.catch_up()
        last_revision = call.store.revision
        next_page_s = trio.current_time()
        while True:
            record_added = index.added.next
            page = index.page(revision, partial(is_shown, call.store, call.access_now(), request))
            revision = page.revision
            if page.records or trio.current_time() >= next_page_s:
                await send(page)
                next_page_s = trio.current_time() + IDLE_PAGE_S
            keeps_following = request.follow and not 0 < request.until_unix_ms < clock.unix_ms()
            if index.has_more(revision) and (keeps_following or revision < last_revision):
                await call.meter.pay()  # waits as long as the caller's rate limit requires
                await trio.lowlevel.checkpoint()
            elif keeps_following:
                last_revision = call.store.revision
                with trio.move_on_at(next_page_s):
                    await record_added.wait()
            else:
                return

    async def get_audit_retention(
        self, _request: audit.GetAuditRetentionRequest, call: Call
    ) -> audit.AuditRetentionReply:
        _require_log(await call.current_store())
        return await self._reply(call)

    async def set_audit_retention(self, request: audit.AuditRetention, call: Call) -> audit.AuditRetentionReply:
        _require_log(call.store)
        if problem := retention_problem(request):
            raise Refused(problem)

        def plan(draft: Draft) -> None:
            cluster = deepcopy(next(iter(draft.store.table(objects.Cluster))))
            cluster.audit_age_ms_max = request.age_ms_max or cluster.audit_age_ms_max
            cluster.audit_bytes_max = request.bytes_max or cluster.audit_bytes_max
            draft.update(cluster)

        await call.commit(plan)
        return await self._reply(call)

    async def _reply(self, call: Call) -> audit.AuditRetentionReply:
        await self._index.catch_up()
        entries = self._index.entries
        return audit.AuditRetentionReply(
            retention=retention_of(call.store),
            record_count=len(entries),
            size_bytes=self._index.size_bytes,
            oldest_unix_ms=entries[0].unix_ms if entries else 0,
        )


def _require_log(store: Store) -> None:
    require_level(store, ACCESS_LEVEL, "nothing is recorded yet; audit records")
