"""Builds pages of events and of audit records, newest first."""

from __future__ import annotations

import re
from bisect import bisect_right
from collections.abc import Iterator
from dataclasses import replace
from operator import attrgetter

from daemon.access.admission import Access
from daemon.access.audit.filtering import is_shown
from daemon.access.audit.index import AuditIndex
from daemon.access.history import may_see_event
from daemon.monitoring.events.archive import EventArchive
from daemon.monitoring.events.filter import EventFilter, EventPosition
from daemon.monitoring.summaries.queries import contains_terms, limit_of, search_terms
from daemon.monitoring.summaries.yielding import Yielder
from daemon.node.errors import Refused
from daemon.state import lookup
from proto import objects_pb2 as objects
from proto.audit_pb2 import AuditRecord, ListAuditRequest
from proto.rules.roles import is_pattern
from proto.summaries_pb2 import Summary, SummaryPage
from proto.summaries_pb2 import SummaryQuery as Query
from raft.store import Store
from spec.audit import record_line

EXAMINED_MAX = 20_000  # entries examined per page; the page is cut short at this limit
_NUMBER_MAX = (1 << 60) - 1  # a pagination key is this number minus the store revision, so the newest sorts first
_KEY = re.compile(r"([0-9a-f]{15}) (\S+)")
_EVENT_KEY = re.compile(r"([0-9a-f]{15}) ([0-9a-f]{15})")
_BAD_KEY = "`after` must be the `next` of a page of the same kind"


def events_of_caller(access: Access, event_filter: EventFilter) -> EventFilter:
    """Narrows the filter to the caller's tenants and app, so that the database can use its indexes.

    Each event must still be checked with `may_see_event`.
    """
    grants = access.rights.with_verb(access.verb)
    tenants = {access.tenant} if access.tenant_scoped else {grant.tenant for grant in grants}
    apps = {"" if is_pattern(grant.app) else grant.app for grant in grants}
    app = event_filter.app or (apps.pop() if len(apps) == 1 else "")
    return replace(event_filter, tenants=() if "" in tenants else tuple(sorted(tenants)), app=app)


async def newest_events(
    archive: EventArchive,
    store: Store,
    access: Access,
    event_filter: EventFilter,
    count: int,
    start: EventPosition | None = None,
) -> tuple[list[tuple[EventPosition, objects.Event]], EventPosition | None]:
    """Returns up to `count` events that the caller may see, and the position to continue from (None at the end)."""
    visible_events: list[tuple[EventPosition, objects.Event]] = []
    event_filter = events_of_caller(access, event_filter)
    examined_count = 0
    step = count + 1
    while examined_count < max(EXAMINED_MAX, 2 * count):
        events, start = await archive.read(event_filter, start, step, newest_first=True)
        visible_events += [event async for event in Yielder(events) if may_see_event(store, access, event[1])]
        if len(visible_events) > count:
            return visible_events[:count], visible_events[count - 1][0]
        if start is None:
            break
        examined_count = examined_count + min(step, archive.READ_MAX)
        step = archive.READ_MAX
    return visible_events, start


async def event_page(archive: EventArchive, store: Store, access: Access, query: Query) -> SummaryPage:
    start = None
    if query.after:
        if (key := _EVENT_KEY.fullmatch(query.after)) is None:
            raise Refused(_BAD_KEY)
        start = _NUMBER_MAX - int(key[1], 16), _NUMBER_MAX - int(key[2], 16)
    node_id = lookup.find_node(store, query.node).meta.id if query.node else ""
    if node_id and query.id not in ("", node_id):
        return SummaryPage()
    event_filter = EventFilter(
        kind=query.event_kind,
        app=query.app,
        service=query.service,
        subject_id=query.id or node_id,
        since_unix_ms=query.since_unix_ms,
        until_unix_ms=query.until_unix_ms,
        warnings=query.problems,
        terms=search_terms(query),
    )
    visible_events, next_position = await newest_events(archive, store, access, event_filter, limit_of(query), start)
    page = SummaryPage(next=_event_key(next_position) if next_position is not None else "")
    for position, event in visible_events:
        page.rows.add(
            key=_event_key(position),
            id=event.subject_id,
            name=event.subject,
            tenant=event.tenant,
            app=event.app,
            problem=(event.message or event.action) if event.warning else "",
            created_unix_ms=event.unix_ms,
            event=event,
        )
    return page


async def audit_page(index: AuditIndex, access: Access, query: Query) -> SummaryPage:
    """Returns a page of the audit records that `access` may see, by the same rules as ListAudit."""
    store = index.store
    await index.catch_up()
    request = ListAuditRequest(since_unix_ms=query.since_unix_ms, until_unix_ms=query.until_unix_ms, app=query.app)
    page = SummaryPage()
    terms = search_terms(query)
    examined_count = 0
    last_key = ""
    async for key, identifier in Yielder(_records_after(index, query.after)):
        if len(page.rows) == limit_of(query) or examined_count == EXAMINED_MAX:
            page.next = last_key
            break
        examined_count = examined_count + 1
        last_key = key
        record = store.get(AuditRecord, identifier)
        if record is None or (query.problems and record.outcome == record.OUTCOME_ALLOWED):
            continue
        if query.id not in ("", *(subject.id for subject in record.objects)) or not is_shown(
            store, access, request, record
        ):
            continue
        if not terms or contains_terms(terms, record_line(record)):
            page.rows.append(_audit_row(key, record))
    return page


def _records_after(index: AuditIndex, after: str) -> Iterator[tuple[str, str]]:
    """Yields the key and id of each record after `after`, in key order."""
    entries = index.entries
    end = len(entries)
    if after:
        if (key := _KEY.fullmatch(after)) is None:
            raise Refused(_BAD_KEY)
        end = bisect_right(entries, _NUMBER_MAX - int(key[1], 16), key=attrgetter("revision"))
    transaction_rows: list[tuple[str, str]] = []
    for position in range(end - 1, -1, -1):
        entry = entries[position]
        transaction_rows.append((f"{_NUMBER_MAX - entry.revision:015x} {entry.id}", entry.id))
        if not position or entries[position - 1].revision != entry.revision:
            yield from (row for row in sorted(transaction_rows) if row[0] > after)
            transaction_rows = []


def _audit_row(key: str, record: AuditRecord) -> Summary:
    return Summary(
        key=key,
        id=record.meta.id,
        name=record.action,
        tenant=record.meta.tenant,
        app=record.app,
        problem=record.reason,
        created_unix_ms=record.unix_ms,
        audit=record,
    )


def _event_key(position: EventPosition) -> str:
    return " ".join(f"{_NUMBER_MAX - number:015x}" for number in position)
