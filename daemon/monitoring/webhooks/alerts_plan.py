"""Decides which alerts to send to a webhook, and groups them into messages. Pure.

A Notice is stored before an alert is sent, marked when the webhook has accepted it, and deleted when the webhook has
accepted the alert's resolution. So any leader knows what is left to do.

An alert is "explained" by another alert that is its cause. A `confined` webhook belongs to a tenant, and gets only that
tenant's alerts. The heartbeat is a periodic request to an outside monitor, which raises an alarm when it stops.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from copy import deepcopy
from dataclasses import dataclass

from daemon.monitoring.alerts.states import sort_alerts
from daemon.monitoring.webhooks.message import Message, group_of, name_of, severity_of
from daemon.state.draft import Draft
from daemon.state.tenants import tenant_of
from proto.alerts_pb2 import Alert
from proto.webhooks_pb2 import Notice, Webhook
from raft.store import OPERATIONS_MAX, Store
from raft.transaction import PLAN_BYTES_MAX
from spec.webhooks import ALERT, gets_alerts

GROUP_INTERVAL_MS = 60_000  # minimum time between messages about one group, unless all its alerts have resolved
UNSENT_KEPT_MS = 86_400_000  # a resolved alert that a webhook never accepted is retried for this long
UNSENT_MS_MAX = 300_000  # an alert that stays undelivered for this long stops the heartbeat
SEPARATE_MESSAGES_MAX = 5  # if more groups are due at once, a chat or mail receiver gets a single digest
DIGEST_GROUPS_MAX = 1_000
ALERTMANAGER_GROUPS_MAX = 64  # in one request
# These types get no digests, since the receiving program matches a resolution to an earlier message by its group.
_FOR_PROGRAMS = (Webhook.TYPE_JSON, Webhook.TYPE_TEMPLATE)


@dataclass(frozen=True)
class DueMessages:
    """Holds the messages to send now. `again_ms` is the time until a delayed one is due, or None."""

    messages: Sequence[Message]
    again_ms: int | None = None


def wants(webhook: Webhook, alert: Alert) -> bool:
    """Returns whether the webhook subscribes to the alert. An alert without a tenant belongs to the cluster."""
    if webhook.confined and alert.meta.tenant != tenant_of(webhook):
        return False
    names = {ALERT, f"{ALERT}.{alert.meta.name}", f"{ALERT}.{severity_of(alert)}"}
    return webhook.only_app in ("", alert.app) and not names.isdisjoint(webhook.events)


def should_notify_webhook(store: Store, webhook: Webhook, alert: Alert) -> bool:
    """Returns whether to notify the webhook. An explained alert counts only if the webhook does not get its cause."""
    if alert.state != Alert.STATE_FIRING or alert.silenced_by or not wants(webhook, alert):
        return False
    cause = store.get(Alert, alert.explained_by) if alert.explained_by else None
    return not alert.explained_by or (cause is not None and not wants(webhook, cause))


def plan_notices(draft: Draft) -> None:
    """Creates missing notices and deletes needless ones, as many as fit in one transaction."""
    for notice, needed in _differences(draft.store, draft.now_unix_ms):
        (draft.create if needed else draft.delete)(notice)
        if draft.change_count >= OPERATIONS_MAX // 2 or draft.size_bytes >= PLAN_BYTES_MAX:
            break


def _differences(store: Store, now_unix_ms: int) -> Iterator[tuple[Notice, bool]]:
    for notice in store.table(Notice):
        if not _is_needed(store, notice, now_unix_ms):
            yield notice, False
    firing_alerts = [alert for alert in store.table(Alert) if alert.state == Alert.STATE_FIRING]
    for webhook in filter(gets_alerts, store.table(Webhook)):
        for alert in firing_alerts:
            if _lacks_notice(store, webhook, alert):
                yield _new_notice(webhook, alert), True


def _lacks_notice(store: Store, webhook: Webhook, alert: Alert) -> bool:
    return should_notify_webhook(store, webhook, alert) and _notice_id(webhook, alert) not in store.table(Notice)


def _new_notice(webhook: Webhook, alert: Alert) -> Notice:
    notice = Notice(webhook_id=webhook.meta.id, alert=alert)
    notice.meta.id = _notice_id(webhook, alert)
    notice.meta.format = 1
    for name in ("reason", "advice", "log_lines"):
        notice.alert.ClearField(name)
    return notice


def _is_needed(store: Store, notice: Notice, now_unix_ms: int) -> bool:
    webhook = store.get(Webhook, notice.webhook_id)
    alert = store.get(Alert, notice.alert.meta.id)
    if webhook is None or notice.sent_unix_ms:
        return webhook is not None
    if alert is None or alert.state == Alert.STATE_FIRING:
        return alert is not None and should_notify_webhook(store, webhook, alert)
    return now_unix_ms - alert.resolved_unix_ms < UNSENT_KEPT_MS


def _notice_id(webhook: Webhook, alert: Alert) -> str:
    return f"{webhook.meta.id}-{alert.meta.id}"


def _current_alert(store: Store, notice: Notice) -> Alert:
    """Returns the current alert, with the notice's group and at least its severity.

    A deleted alert counts as resolved.
    """
    stored = store.get(Alert, notice.alert.meta.id)
    alert = deepcopy(stored or notice.alert)
    alert.group = notice.alert.group
    if alert.state != Alert.STATE_FIRING or alert.silenced_by or alert.severity < notice.alert.severity:
        alert.severity = notice.alert.severity
    if stored is None:
        alert.state = Alert.STATE_RESOLVED
    return alert


def due_messages(store: Store, webhook: Webhook, now_unix_ms: int, repeat: bool = False) -> DueMessages:
    """Returns one message for each group that has changed, and with `repeat` also for the others."""
    groups: dict[str, list[tuple[Notice, Alert]]] = defaultdict(list)
    for notice in store.table(Notice).by("webhook", webhook.meta.id):
        if _is_needed(store, notice, now_unix_ms):
            groups[group_of(notice.alert)].append((notice, _current_alert(store, notice)))
    alerts_by_cause: dict[str, list[Alert]] = defaultdict(list)
    if groups:
        for alert in store.table(Alert):
            # The alert's notice is about to be created. Until then its group is not sent, as it may look resolved.
            if _lacks_notice(store, webhook, alert):
                groups.pop(group_of(alert), None)
            if alert.explained_by and alert.state == Alert.STATE_FIRING and wants(webhook, alert):
                alerts_by_cause[alert.explained_by].append(alert)
    messages = []
    waits_ms = []
    for members in groups.values():
        alerts = sort_alerts(alert for _, alert in members)
        firing_alerts = [alert for alert in alerts if alert.state == Alert.STATE_FIRING]
        if not repeat and not any(_has_changed(*member) for member in members):
            continue
        since_last_sent_ms = now_unix_ms - max(notice.sent_unix_ms for notice, _ in members)
        if firing_alerts and 0 <= since_last_sent_ms < GROUP_INTERVAL_MS and webhook.type != Webhook.TYPE_ALERTMANAGER:
            waits_ms.append(GROUP_INTERVAL_MS - since_last_sent_ms)
            continue
        affected_alerts = sort_alerts(alert for cause in firing_alerts for alert in alerts_by_cause[cause.meta.id])
        superseded_alerts = [
            notice.alert for notice, alert in members if notice.sent_unix_ms and notice.alert.severity < alert.severity
        ]
        messages.append(Message(firing_alerts, alerts[len(firing_alerts) :], affected_alerts, superseded_alerts))
    messages.sort(
        key=lambda message: (not message.firing, message.severity, message.alerts[0].since_unix_ms, message.group)
    )
    return DueMessages(_bundle_messages(webhook, messages), min(waits_ms, default=None))


def _has_changed(notice: Notice, alert: Alert) -> bool:
    return not notice.sent_unix_ms or alert.state != Alert.STATE_FIRING or alert.severity > notice.alert.severity


def _bundle_messages(webhook: Webhook, messages: Sequence[Message]) -> Sequence[Message]:
    if webhook.type == Webhook.TYPE_ALERTMANAGER:
        size = ALERTMANAGER_GROUPS_MAX
        messages = sorted(messages, key=lambda message: bool(message.firing))
    elif webhook.type in _FOR_PROGRAMS or len(messages) <= SEPARATE_MESSAGES_MAX:
        return messages
    else:
        size = DIGEST_GROUPS_MAX
    return [_join_messages(messages[start : start + size]) for start in range(0, len(messages), size)]


def _join_messages(messages: Sequence[Message]) -> Message:
    return Message(
        [alert for message in messages for alert in message.firing],
        [alert for message in messages for alert in message.resolved],
        [alert for message in messages for alert in message.affected],
        [alert for message in messages for alert in message.superseded],
    )


def plan_delivered(draft: Draft, webhook: Webhook, message: Message) -> None:
    for alert in message.alerts:
        notice = draft.store.get(Notice, _notice_id(webhook, alert))
        if alert.state != Alert.STATE_FIRING:
            if notice is not None:
                draft.delete(notice)
            continue
        is_repetition = notice is not None and notice.sent_unix_ms and notice.alert.severity == alert.severity
        if not (is_repetition and webhook.type == Webhook.TYPE_ALERTMANAGER):
            updated_notice = deepcopy(notice) or _new_notice(webhook, alert)  # a silence may have deleted the notice
            updated_notice.sent_unix_ms = draft.now_unix_ms
            updated_notice.alert.severity = alert.severity
            (draft.create if notice is None else draft.update)(updated_notice)


def why_no_heartbeat(store: Store, webhook: Webhook, now_unix_ms: int) -> str:
    """Returns why the heartbeat is withheld, or "" if it may be sent.

    A cluster-wide heartbeat ignores the alerts of apps. If they stopped it, a later cluster outage would go unnoticed.
    """
    for alert in _alerts_for(webhook, store.table(Alert)):
        if alert.state == Alert.STATE_FIRING and not alert.silenced_by:
            return f"held back while the alert {name_of(alert)} fires"
    for notice in store.table(Notice):
        if notice.sent_unix_ms or now_unix_ms - notice.meta.created_unix_ms < UNSENT_MS_MAX:
            continue
        receiver = store.get(Webhook, notice.webhook_id)
        if receiver is not None and _owner(receiver) == _owner(webhook):
            return f"held back while webhook {receiver.meta.name} takes no alerts"
    return ""


def _alerts_for(webhook: Webhook, alerts: Iterable[Alert]) -> list[Alert]:
    includes_apps = webhook.confined or webhook.only_app
    relevant_alerts = (alert for alert in alerts if wants(webhook, alert) and (includes_apps or not alert.app))
    return sorted(relevant_alerts, key=lambda alert: (alert.since_unix_ms, alert.meta.id))


def _owner(webhook: Webhook) -> tuple[str, str]:
    return tenant_of(webhook) if webhook.confined else "", webhook.only_app
