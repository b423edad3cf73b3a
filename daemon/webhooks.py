"""Sends events and audit records to webhooks. Every voter follows them, and the one that leads sends them."""

from __future__ import annotations

import functools
import hashlib
import hmac
import html
import importlib
import json
import logging
import re
import socket
import ssl
from collections.abc import Callable, Sequence
from copy import deepcopy
from dataclasses import dataclass

import certifi
import trio

from daemon.audit.index import PAGE_RECORDS, AuditIndex
from daemon.context import VoterContext
from daemon.errors import Refused
from daemon.identity.field_sealing import opened_field
from daemon.leader.loops import Loop, changes_to
from daemon.observe.event_log import EventLog, EventQueue
from daemon.observe.events_plan import RECOVERED
from daemon.state import permissions
from daemon.state.history import owner_of_event
from daemon.state.tenants import tenant_of
from daemon.state.webhooks import INSIDE, confined_problem
from proto import objects_pb2 as objects
from proto.audit_pb2 import AuditRecord
from proto.process import clock
from proto.process.own_addresses import reaches_this_host
from proto.webhooks_pb2 import Webhook
from raft.schema import Owner
from raft.store import Store
from raft.transaction import TransactionBuilder
from spec.app import DEFAULT_TENANT
from spec.audit import record_fields, record_line
from spec.webhooks import ALL, AUDIT, WARNING, address_problem, origin_of

logger = logging.getLogger(__name__)
for _name in ("httpx", "httpcore"):  # they log URLs
    logging.getLogger(_name).setLevel(logging.WARNING)

WAITING_MAX = 1_000  # events for one webhook; older ones are dropped
TOGETHER_MAX = 50  # events in one request
TRY_S_MAX = 10.0
RETRY_WAITS_S = (1.0, 5.0, 25.0, 60.0, *(300.0,) * 12)  # an hour
AUDIT_RETRY_WAITS_S = (1.0, 5.0, 15.0, 30.0)  # and the last one from then on
AUDIT_GATHER_S = 1.0  # between requests that are not full, since each one costs a commit
AUDIT_LOOK_S = 60.0
_MARKUP = re.compile(r"(?<!\w)@(?=\w)|\](?=\()")


@dataclass(frozen=True)
class Answer:
    """`problem`: empty where the events were taken. `again`: another try may help."""

    problem: str = ""
    again: bool = False


def wants(webhook: Webhook, event: objects.Event) -> bool:
    """Whether it gets this event. It always gets that of its own creation, which shows that it works."""
    if event.subject_id == webhook.meta.id:
        return event.action == "created"
    if webhook.confined and (
        owner_of_event(event) is not Owner.TENANT or (event.tenant or DEFAULT_TENANT) != tenant_of(webhook)
    ):
        return False
    if webhook.only_app not in ("", event.app):
        return False
    about_warning = event.warning or event.action == RECOVERED  # who hears of a problem hears of its end
    meant = {ALL, event.kind, f"{event.kind}.{event.action.replace(' ', '-')}"}
    return bool(meant.intersection(webhook.events)) or (about_warning and WARNING in (webhook.events or (WARNING,)))


def wants_record(webhook: Webhook, record: AuditRecord) -> bool:
    if webhook.confined and record.meta.tenant != tenant_of(webhook):
        return False
    return webhook.only_app in ("", record.app, *(each.app for each in record.objects))


def content(
    cluster: str, events: Sequence[objects.Event], sent_unix_ms: int, records: Sequence[AuditRecord] = ()
) -> bytes:
    """JSON. `text` is what chat services show. The time is in the body so that the signature covers it."""
    lines = []
    for event in events:
        line = f"{event.kind} {event.subject or event.subject_id} {event.action}"
        line += f" by {event.actor}" if event.actor else ""
        lines.append(_plain(f"{line}: {event.message}" if event.message else line))
    lines += [_plain(record_line(record)) for record in records]
    names = [field.name for field in objects.Event.DESCRIPTOR.fields]
    said = [{name: getattr(event, name) for name in names} for event in events]
    body = {"text": "\n".join(lines), "cluster": cluster, "events": said, "sent_unix_ms": sent_unix_ms}
    return json.dumps(body | {"audit": list(map(record_fields, records))} if records else body).encode()


def _plain(text: str) -> str:
    """One line without markup: a task chooses parts of its messages. A space of no width breaks up the mentions and
    links of Markdown, which have no escape that Slack reads too."""
    return _MARKUP.sub("\\g<0>\u200b", html.escape(" ".join(text.splitlines()), quote=False))


def refusal(store: Store, url: str, address: str) -> str:
    """Why nothing is sent to the address that the URL's host resolves to; empty if it may be. Raises OSError."""
    if problem := address_problem(address):
        return problem
    if not permissions.is_strict(store) or not reaches_this_host(address):
        return ""
    ask = permissions.Ask(permissions.LOG_RECEIVER, origin_of(url))
    if permissions.refused([ask], permissions.Asker("", "", ""), "", None, permissions.permissions_of(store)):
        return f"{address} belongs to the leader; allow it with `fairway allow log-receiver {ask.value}`"
    return ""


def confined_refusal(store: Store, address: str) -> str:
    """The same for a tenant's webhook. Raises OSError."""
    return confined_problem(store, address) or (INSIDE.format(address) if reaches_this_host(address) else "")


@functools.cache
def _trust() -> ssl.SSLContext:
    """The certificate authorities of the host, and the well-known ones."""
    context = ssl.create_default_context()
    context.load_verify_locations(certifi.where())
    return context


async def post(url: str, body: bytes, secret: bytes, refused: Callable[[str], str] = address_problem) -> Answer:
    """One try, at the first address of the host. `refused` says why an address gets nothing."""
    await trio.to_thread.run_sync(importlib.import_module, "httpx")  # megabytes that most hosts never need
    import httpx

    try:
        target = httpx.URL(url)
        target.host.encode("idna")
    except (httpx.InvalidURL, UnicodeError):  # whose words could have the URL in them
        return Answer("the URL cannot be used; create the webhook again")
    headers = {"Host": target.netloc.decode(), "Content-Type": "application/json", "User-Agent": "fairway"}
    if secret:
        headers["X-Fairway-Signature"] = f"sha256={hmac.new(secret, body, hashlib.sha256).hexdigest()}"
    try:
        with trio.fail_after(TRY_S_MAX):
            port = target.port or (443 if target.scheme == "https" else 80)
            # Not one of the daemon's shared threads, which name servers that never answer would use up.
            resolve = functools.partial(socket.getaddrinfo, target.raw_host, port, type=socket.SOCK_STREAM)
            found = await trio.to_thread.run_sync(resolve, abandon_on_cancel=True, limiter=trio.CapacityLimiter(1))
            address = str(found[0][4][0])
            if problem := refused(address):
                return Answer(problem)
            # Connected to the address that was looked at: the name may stand for another one a moment later.
            async with httpx.AsyncClient(verify=_trust(), trust_env=False, follow_redirects=False) as client:
                request = client.build_request(
                    "POST",
                    target.copy_with(host=address),
                    content=body,
                    headers=headers,
                    extensions={"sni_hostname": target.host},
                )
                response = await client.send(request, stream=True)
                await response.aclose()
    except (trio.TooSlowError, httpx.TimeoutException):
        return Answer(f"{target.host} does not answer within {TRY_S_MAX:.0f} s", again=True)
    except (OSError, httpx.HTTPError) as error:
        return Answer(f"{target.host} cannot be reached: {error or type(error).__name__}", again=True)
    status = response.status_code
    if response.is_redirect:
        return Answer(f"{target.host} redirects (status {status}), which is not followed; use the URL that it names")
    if response.is_success:
        return Answer()
    return Answer(f"{target.host} answers with status {status}", again=status == 429 or status >= 500)


class WebhookSender:
    """Events that come while a request is under way go together in the next one."""

    def __init__(self, context: VoterContext, events: EventLog) -> None:
        self._context = context
        self._events = events
        self._waiting: dict[str, EventQueue] = {}  # by webhook id, while something is being sent to it

    async def run(self) -> None:
        """Until cancelled."""
        _, position = self._events.after(0)
        async with trio.open_nursery() as nursery:
            while True:
                changed = self._events.changed
                events, position = self._events.after(position)
                if self._context.leadership.current is not None:
                    for webhook in self._context.store.table(Webhook):
                        if wanted := [event for event in events if wants(webhook, event)]:
                            self._add(nursery, webhook.meta.id, wanted)
                await changed.wait()

    def _add(self, nursery: trio.Nursery, webhook_id: str, events: Sequence[objects.Event]) -> None:
        if webhook_id not in self._waiting:
            self._waiting[webhook_id] = EventQueue(WAITING_MAX)
            nursery.start_soon(self._send_waiting, webhook_id)
        self._waiting[webhook_id].extend(events)

    async def _send_waiting(self, webhook_id: str) -> None:
        waiting = self._waiting[webhook_id]
        try:
            while waiting and (webhook := self._context.store.get(Webhook, webhook_id)) is not None:
                await self._send(webhook, waiting.take(TOGETHER_MAX))
        except Exception:
            logger.exception("sending events to a webhook failed")
        finally:
            del self._waiting[webhook_id]

    async def _send(self, webhook: Webhook, events: Sequence[objects.Event]) -> None:
        """Until they are taken, or no further try is worth it."""
        for wait_s in (*RETRY_WAITS_S, 0.0):
            answer = await _deliver(self._context, webhook, events=events)
            await _note(self._context, webhook, answer.problem)
            if not answer.again or self._context.store.get(Webhook, webhook.meta.id) is None:
                return
            await trio.sleep(wait_s)


class AuditSender:
    """Each webhook stores how far it got, so the next leader goes on from there. No answer makes it skip a record."""

    def __init__(self, context: VoterContext, index: AuditIndex) -> None:
        self._context = context
        self._index = index

    def loop(self) -> Loop:
        return Loop("audit webhooks", AUDIT_LOOK_S, self._run)

    async def _run(self) -> None:
        sending: dict[str, trio.CancelScope] = {}
        store = self._context.store
        async with trio.open_nursery() as nursery, store.watch() as batches:
            while True:
                wanted = {webhook.meta.id for webhook in store.table(Webhook) if AUDIT in webhook.events}
                for webhook_id in sorted(sending.keys() - wanted):
                    sending.pop(webhook_id).cancel()
                for webhook_id in sorted(wanted - sending.keys()):
                    sending[webhook_id] = trio.CancelScope()
                    nursery.start_soon(self._send_all, webhook_id, sending[webhook_id])
                async for batch in batches:
                    if batch.resync or changes_to("webhooks")(batch):
                        break

    async def _send_all(self, webhook_id: str, scope: trio.CancelScope) -> None:
        context, index, revision, failures = self._context, self._index, 0, 0
        with scope:
            while (webhook := context.store.get(Webhook, webhook_id)) is not None:
                added, revision = index.added, max(revision, webhook.audit_revision)
                page = index.page(revision, functools.partial(wants_record, webhook))
                if page.records:
                    answer = await _deliver(context, webhook, records=page.records)
                    await _note(context, webhook, answer.problem, 0 if answer.problem else page.revision)
                    if answer.problem:
                        await trio.sleep(AUDIT_RETRY_WAITS_S[min(failures, len(AUDIT_RETRY_WAITS_S) - 1)])
                        failures += 1
                        continue
                revision, failures = page.revision, 0
                if not index.has_more(revision):
                    await added.wait()
                await trio.sleep(AUDIT_GATHER_S if len(page.records) in range(1, PAGE_RECORDS) else 0)


async def _deliver(
    context: VoterContext, webhook: Webhook, events: Sequence[objects.Event] = (), records: Sequence[AuditRecord] = ()
) -> Answer:
    """One try."""
    try:
        url, secret = (opened_field(context.identity, webhook, name) for name in ("sealed_url", "sealed_secret"))
    except Refused as refused:
        return Answer(refused.message)
    store = context.store
    cluster = next((each.meta.name for each in store.table(objects.Cluster)), "")
    guard = (
        functools.partial(confined_refusal, store)
        if webhook.confined
        else functools.partial(refusal, store, url.decode())
    )
    return await post(url.decode(), content(cluster, events, clock.unix_ms(), records), secret, guard)


async def _note(context: VoterContext, webhook: Webhook, problem: str, audit_revision: int = 0) -> None:
    """Stores the problem, for `fairway webhook ls`, and how far the audit log was delivered."""
    if problem:
        logger.warning("nothing was sent to webhook %s: %s", webhook.meta.name, problem)
    leading, known = context.leadership.current, context.store.get(Webhook, webhook.meta.id)
    if leading is None or known is None or (known.problem == problem and not audit_revision):
        return

    def plan(store: Store, _now: int, _id: Callable[[], str]) -> tuple[TransactionBuilder, None]:
        builder, known = TransactionBuilder(), store.get(Webhook, webhook.meta.id)
        if known is not None:
            after = deepcopy(known)
            after.problem, after.audit_revision = problem, max(known.audit_revision, audit_revision)
            builder.update(after)
        return builder, None

    try:
        await leading.writer.commit(plan, actor="leader")
    except Refused as refused:
        logger.warning("the state of webhook %s was not stored: %s", webhook.meta.name, refused.message)
