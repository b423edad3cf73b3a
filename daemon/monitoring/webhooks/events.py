"""Sends events and audit records to webhooks. Every voter follows them, and the one that leads sends them.

A `confined` webhook belongs to a tenant, and gets only that tenant's events and records.
"""

from __future__ import annotations

import functools
import logging
from collections.abc import Sequence

import trio

from daemon.access.audit.index import PAGE_RECORDS, AuditIndex
from daemon.leader.context import VoterContext
from daemon.leader.loops import Loop
from daemon.monitoring.events.log import EventLog, EventQueue
from daemon.monitoring.events.plan import RECOVERED
from daemon.monitoring.webhooks.delivery import deliver, record_outcome, webhook_loop
from daemon.monitoring.webhooks.message import Message
from daemon.state.history import owner_of_event
from daemon.state.rehearsal import is_rehearsal
from daemon.state.tenants import tenant_of
from proto import objects_pb2 as objects
from proto.audit_pb2 import AuditRecord
from proto.webhooks_pb2 import Webhook
from raft.schema import Owner
from spec.app import DEFAULT_TENANT
from spec.webhooks import ALERT, ALL, AUDIT, WARNING, names_alerts

logger = logging.getLogger(__name__)
WAITING_MAX = 1_000  # events queued for one webhook; beyond that, the oldest are dropped
BATCH_EVENTS_MAX = 50  # events in one request
RETRY_WAITS_S = (1.0, 5.0, 25.0, 60.0, *(300.0,) * 12)  # about an hour in total
AUDIT_RETRY_WAITS_S = (1.0, 5.0, 15.0, 30.0)  # the last wait repeats
AUDIT_GATHER_S = 1.0  # pause after sending less than a full page of records, since each request costs a Raft commit


def wants(webhook: Webhook, event: objects.Event) -> bool:
    """Returns whether the webhook gets this event. An event webhook always gets its own creation, as a test."""
    if event.kind == ALERT or (webhook.events and all(map(names_alerts, webhook.events))):
        return False  # see alerts.py
    if event.subject_id == webhook.meta.id:
        return event.action == "created"
    if webhook.confined and (
        owner_of_event(event) is not Owner.TENANT or (event.tenant or DEFAULT_TENANT) != tenant_of(webhook)
    ):
        return False
    if webhook.only_app not in ("", event.app):
        return False
    about_warning = event.warning or event.action == RECOVERED  # warnings include their recoveries
    matching_names = {ALL, event.kind, f"{event.kind}.{event.action.replace(' ', '-')}"}
    return bool(matching_names.intersection(webhook.events)) or (
        about_warning and WARNING in (webhook.events or (WARNING,))
    )


def wants_record(webhook: Webhook, record: AuditRecord) -> bool:
    if webhook.confined and record.meta.tenant != tenant_of(webhook):
        return False
    return webhook.only_app in ("", record.app, *(subject.app for subject in record.objects))


class WebhookSender:
    """Sends events to webhooks. Those that arrive during a request are batched into the next one."""

    def __init__(self, context: VoterContext, events: EventLog) -> None:
        self._context = context
        self._events = events
        self._queues: dict[str, EventQueue] = {}  # by webhook id, while something is being sent to it

    async def run(self) -> None:
        """Follows the event log until cancelled, and sends events while this host leads."""
        _, position = self._events.after(0)
        async with trio.open_nursery() as nursery:
            while True:
                log_changed = self._events.changed.next
                events, position = self._events.after(position)
                if self._context.leadership.current is not None:
                    for webhook in self._context.store.table(Webhook):
                        if matching_events := [event for event in events if wants(webhook, event)]:
                            self._add(nursery, webhook.meta.id, matching_events)
                await log_changed.wait()

    def _add(self, nursery: trio.Nursery, webhook_id: str, events: Sequence[objects.Event]) -> None:
        if webhook_id not in self._queues:
            self._queues[webhook_id] = EventQueue(WAITING_MAX)
            nursery.start_soon(self._send_queue, webhook_id)
        self._queues[webhook_id].extend(events)

    async def _send_queue(self, webhook_id: str) -> None:
        queue = self._queues[webhook_id]
        try:
            while queue and (webhook := self._context.store.get(Webhook, webhook_id)) is not None:
                await self._send(webhook, queue.take(BATCH_EVENTS_MAX))
        except Exception:
            logger.exception("sending events to a webhook failed")
        finally:
            del self._queues[webhook_id]

    async def _send(self, webhook: Webhook, events: Sequence[objects.Event]) -> None:
        """Sends the events until they are accepted or retrying is pointless.

        A rehearsal, which is a practice cluster restored from a backup, drops them.
        """
        for wait_s in (*RETRY_WAITS_S, 0.0):
            result = await deliver(self._context, webhook, Message(events=events))
            await record_outcome(self._context, webhook, result.problem)
            store = self._context.store
            if not result.may_retry or is_rehearsal(store) or store.get(Webhook, webhook.meta.id) is None:
                return
            await trio.sleep(max(wait_s, result.retry_after_s))


class AuditSender:
    """Sends audit records and never skips one. Each webhook stores its position, where the next leader resumes."""

    def __init__(self, context: VoterContext, index: AuditIndex) -> None:
        self._context = context
        self._index = index

    def loop(self) -> Loop:
        return webhook_loop(
            "audit webhooks", self._context.store, lambda webhook: AUDIT in webhook.events, self._send_all
        )

    async def _send_all(self, webhook_id: str) -> None:
        context = self._context
        index = self._index
        revision = 0
        failures = 0
        while (webhook := context.store.get(Webhook, webhook_id)) is not None:
            record_added = index.added.next
            revision = max(revision, webhook.audit_revision)
            page = index.page(revision, functools.partial(wants_record, webhook))
            if page.records:
                result = await deliver(context, webhook, Message(records=page.records))
                await record_outcome(context, webhook, result.problem, 0 if result.problem else page.revision)
                if result.problem:
                    await trio.sleep(result.wait_s(AUDIT_RETRY_WAITS_S, failures))
                    failures += 1
                    continue
            revision = page.revision
            failures = 0
            if not index.has_more(revision):
                await record_added.wait()
            await trio.sleep(AUDIT_GATHER_S if len(page.records) in range(1, PAGE_RECORDS) else 0)
