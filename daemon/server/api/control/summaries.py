"""Implements the control API's paged lists, its overview of the cluster, and a stream that watches both.

`Tallies` caches the task counts of each service.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence

import trio

from daemon.access.admission import admit
from daemon.access.audit.index import AuditIndex
from daemon.access.call import Call
from daemon.access.filters import check_app
from daemon.access.views import summary_view
from daemon.monitoring.events.archive import EventArchive
from daemon.monitoring.events.filter import EventFilter
from daemon.monitoring.health.problems import Health
from daemon.monitoring.summaries.histories import audit_page, event_page, newest_events
from daemon.monitoring.summaries.lists import ListBuilder
from daemon.monitoring.summaries.overview import overview_of
from daemon.monitoring.summaries.queries import check_query
from daemon.monitoring.summaries.tallies import Tallies
from daemon.node.errors import Kind, Refused
from daemon.node.rpc.errors import NO_LEADER
from daemon.node.rpc.service import Send
from proto import summaries_pb2 as summaries
from proto.process import clock
from proto.rules.callers import rule_of
from proto.summaries_pb2 import SummaryPage
from proto.summaries_pb2 import SummaryQuery as Query

QUERIES_MAX = 8
CHANGES_MAX = 150  # events in the overview; one deploy makes a dozen
CHANGES_AGE_MS = 3_600_000
REPLY_INTERVAL_S_MIN = 0.5
REST_FACTOR = 4  # a watch sleeps this many times as long as its last poll took, so watches back off under load
IDLE_REPLY_S = 15.0
POLL_INTERVAL_S = 5.0  # between checks for a leader; the watch ends if two in a row find none


class ControlSummaries:
    """Runs on any voter that is up to date."""

    def __init__(
        self, tallies: Tallies, health: Callable[[], Awaitable[Health]], events: EventArchive, audit: AuditIndex
    ) -> None:
        self._tallies = tallies
        self._health = health
        self._events = events
        self._audit = audit

    async def list_summaries(self, query: Query, call: Call) -> SummaryPage:
        _check(call, [query])
        await call.current_store()
        revision = call.store.revision
        page = await self._page(call, await self._lists(call), query)
        page.revision = revision
        return page

    async def get_overview(self, _request: summaries.GetOverviewRequest, call: Call) -> summaries.Overview:
        await call.current_store()
        return await self._overview(call, await self._lists(call))

    async def watch(self, request: summaries.WatchRequest, call: Call, send: Send) -> None:
        """Streams changes. Keeps only what it sent last, so a slow reader skips states and costs no memory."""
        if len(request.queries) > QUERIES_MAX or not (request.queries or request.overview):
            raise Refused(f"a watch needs the overview or a query, and takes at most {QUERIES_MAX} queries")
        _check(call, request.queries)
        await call.current_store()
        sent = _SentState()
        next_reply_s = 0.0
        while True:
            began_s = trio.current_time()
            revision = call.store.revision
            reply = await self._poll(call, request, sent)
            sleep_s = REST_FACTOR * (trio.current_time() - began_s) if next_reply_s else 0.0
            if reply.ByteSize() or trio.current_time() >= next_reply_s:
                reply.revision = revision
                await send(reply)
                next_reply_s = trio.current_time() + IDLE_REPLY_S
            await trio.sleep(min(max(REPLY_INTERVAL_S_MIN, sleep_s), IDLE_REPLY_S))
            await _wait_for_change(call, revision, next_reply_s)
            await call.meter.pay(1 + len(request.queries))  # waits as long as the caller's rate limit requires

    async def _poll(self, call: Call, request: summaries.WatchRequest, sent: _SentState) -> summaries.WatchReply:
        reply = summaries.WatchReply()
        lists = await self._lists(call)
        for position, query in enumerate(request.queries):
            if (change := sent.change(position, await self._page(call, lists, query))) is not None:
                reply.pages.append(change)
        if request.overview and (overview := await self._overview(call, lists)) != sent.overview:
            sent.overview = overview
            reply.overview.CopyFrom(overview)
        return reply

    async def _lists(self, call: Call) -> ListBuilder:
        health = await self._health()
        store = summary_view(call.store, call.access_now())
        return ListBuilder(store, self._tallies, health, call.member.status().leader_id or "")

    async def _page(self, call: Call, lists: ListBuilder, query: Query) -> SummaryPage:
        if query.kind == Query.KIND_EVENT:
            await self._events.catch_up()
            return await event_page(self._events, lists.store, call.access_now(), query)
        if query.kind == Query.KIND_AUDIT:
            rule = rule_of("/fairway.v1.Control/ListAudit")
            access = admit(call.store, call.access_now().rights, rule, call.caller.tenant)
            check_app(access, query.app)
            return await audit_page(self._audit, access, query)
        return await lists.page(query)

    async def _overview(self, call: Call, lists: ListBuilder) -> summaries.Overview:
        overview = await overview_of(lists)
        access = call.access_now()
        await self._events.catch_up()
        event_filter = EventFilter(since_unix_ms=clock.unix_ms() - CHANGES_AGE_MS, notable=True)
        events, next_position = await newest_events(self._events, lists.store, access, event_filter, CHANGES_MAX)
        overview.changes.extend(event for _, event in events)
        overview.more_changes = next_position is not None
        return overview


class _SentState:
    """Tracks what a watch has sent to its client."""

    def __init__(self) -> None:
        self._pages: dict[int, SummaryPage] = {}
        self.overview: summaries.Overview | None = None

    def change(self, position: int, page: SummaryPage) -> summaries.PageChange | None:
        before = self._pages.get(position)
        self._pages[position] = page
        if page == before:
            return None
        old_rows = {row.key: row for row in before.rows} if before is not None else {}
        rows = [row for row in page.rows if old_rows.pop(row.key, None) != row]
        total = page.total if page.HasField("total") else None
        return summaries.PageChange(
            query=position, reset=before is None, rows=rows, removed=list(old_rows), next=page.next, total=total
        )


def _check(call: Call, queries: Sequence[Query]) -> None:
    for query in queries:
        check_query(query)
        check_app(call.access, query.app)


async def _wait_for_change(call: Call, revision: int, until_s: float) -> None:
    """Waits for a new revision or `until_s`.

    Raises Refused if this voter has lost contact with the leader, since the client would otherwise think that nothing
    changes.
    """
    had_leader = True
    while call.store.revision == revision and (trio.current_time() < until_s or not had_leader):
        with trio.move_on_after(POLL_INTERVAL_S):
            await call.store.changed(revision)
            return
        if call.leader() is None and not had_leader:
            raise Refused(NO_LEADER, Kind.UNAVAILABLE)
        had_leader = call.leader() is not None
