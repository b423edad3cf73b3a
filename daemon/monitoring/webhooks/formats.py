"""Formats a message for each type of webhook receiver. Text from tasks and users is never rendered as markup. Pure."""

from __future__ import annotations

import base64
import html
import json
import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import Any
from urllib.parse import urlsplit

from daemon.monitoring.webhooks.message import FIRING, RESOLVED, Message, Style, one_line, severity_of, text_of
from proto import objects_pb2 as objects
from proto.alerts_pb2 import Alert
from proto.webhooks_pb2 import Webhook
from spec.audit import record_fields
from spec.webhook_bodies import TEXT, Placeholders, content_type, render_body

ALERTMANAGER_REPEAT_S = 60.0
# How long Alertmanager keeps an alert firing unless it is sent again. This is longer than a leader election, or the
# restart of a cluster's only host.
ALERTMANAGER_VALID_MS = 15 * 60_000
ALERTS_IN_JSON_MAX = 100
_MARKUP = re.compile(r"(?<!\w)@(?=\w)|\](?=\()")
_LINK_OR_TAG = re.compile(r"<(?=\S)")
_DISCORD_MARKUP = re.compile(r"[\\*_~`|<>\[\]]|^[#-]")
_DISCORD_NO_EMBEDS = 4
_ALERT_FIELDS = (
    *("app", "subject_kind", "subject", "group", "reason", "advice", "node", "task", "task_id"),
    *("since_unix_ms", "fired_unix_ms", "resolved_unix_ms", "subject_removed", "part"),
)


@dataclass(frozen=True)
class Envelope:
    """Holds all that a format needs besides the message. `headers` are those that the user configured."""

    webhook: Webhook
    url: str
    cluster: str
    now_unix_ms: int
    template: str = ""
    headers: Mapping[str, str] = field(default_factory=dict)


@dataclass(frozen=True)
class Request:
    url: str
    body: bytes
    headers: Mapping[str, str] = field(default_factory=dict)


def request_for(message: Message, envelope: Envelope) -> Request:
    """Builds the HTTP request for the webhook's type. Raises TemplateError."""
    return _TYPES[envelope.webhook.type](message, envelope)


def mail_text(message: Message, cluster: str) -> tuple[str, str]:
    """Returns the subject and body of the e-mail."""
    return _break_mime_encoding(message.title(cluster)), text_of(message, Style(100_000))


def _break_mime_encoding(text: str) -> str:
    """Breaks up MIME encoded words, since mail clients decode `=?utf-8?q?=0A?=` in a header to a line break."""
    return text.replace("=?", "=\u200b?")


def _no_mentions(text: str) -> str:
    """Breaks up Markdown mentions and links with a zero-width space, since Slack has no escape for them."""
    return _MARKUP.sub("\\g<0>\u200b", text)


def _plain_line(text: str) -> str:
    """Returns the text as one line without markup, for Slack and compatible services."""
    return _no_mentions(html.escape(" ".join(text.splitlines()), quote=False))


def _disable_markup(text: str) -> str:
    """Disables markup for an unknown service, without HTML entities, which it might show literally."""
    return _LINK_OR_TAG.sub("<\u200b", _no_mentions(text))


def _utf16_units(text: str) -> int:
    return len(text.encode("utf-16-le")) // 2


_SLACK = Style(4_000, _utf16_units, _plain_line)
_DISCORD = Style(
    2_000,
    _utf16_units,
    lambda text: _DISCORD_MARKUP.sub(r"\\\g<0>", text),
    "```",
    lambda text: text.replace("`", "`\u200b"),
)
_NTFY = Style(4_000, lambda text: len(text.encode()))  # ntfy turns 4,096 bytes or more into an attachment
_TELEGRAM = Style(4_096, _utf16_units, _no_mentions)
_TEMPLATE = Style(4_000, _utf16_units, _disable_markup)


def _as_json(url: str, body: object) -> Request:
    return Request(url, json.dumps(body).encode())


def _json(message: Message, envelope: Envelope) -> Request:
    """Builds the JSON request. Chat services show `text`. The time is in the body so that the signature covers it."""
    names = [field.name for field in objects.Event.DESCRIPTOR.fields]
    body: dict[str, Any] = {
        "text": "\n".join(map(_plain_line, message.lines())),
        "cluster": envelope.cluster,
        "events": [{name: getattr(event, name) for name in names} for event in message.events],
        "sent_unix_ms": envelope.now_unix_ms,
    }
    if message.records:
        body["audit"] = list(map(record_fields, message.records))
    if message.alerts:
        body |= {
            "text": text_of(message, _SLACK, message.title(envelope.cluster)),
            "id": message.id(envelope.webhook.meta.id),
            "status": message.status,
            "group": message.group,
            "alerts": list(map(_alert_fields, message.alerts)),
            "affected": list(map(_alert_fields, message.affected[:ALERTS_IN_JSON_MAX])),
        }
    return _as_json(envelope.url, body)


def _alert_fields(alert: Alert) -> dict[str, Any]:
    return {
        "id": alert.meta.id,
        "name": alert.meta.name,
        "status": FIRING if alert.state == Alert.STATE_FIRING else RESOLVED,
        "severity": severity_of(alert),
        "tenant": alert.meta.tenant,
        **{name: getattr(alert, name) for name in _ALERT_FIELDS},
        "log_lines": list(alert.log_lines),
    }


def _with_title(message: Message, envelope: Envelope, style: Style) -> str:
    return text_of(message, style, message.title(envelope.cluster) if message.alerts else "")


def _slack(message: Message, envelope: Envelope) -> Request:
    text = _with_title(message, envelope, _SLACK)
    return _as_json(envelope.url, {"text": text, "mrkdwn": False, "unfurl_links": False, "unfurl_media": False})


def _discord(message: Message, envelope: Envelope) -> Request:
    """Builds the Discord request. Without `wait`, Discord reports success for a message that it then drops."""
    url = urlsplit(envelope.url)
    text = _with_title(message, envelope, _DISCORD)
    query = url.query if "wait=" in url.query else f"{url.query}&wait=true".lstrip("&")
    body = {"content": text, "allowed_mentions": {"parse": []}, "flags": _DISCORD_NO_EMBEDS}
    return _as_json(url._replace(query=query).geturl(), body)


def _ntfy(message: Message, envelope: Envelope) -> Request:
    title = message.title(envelope.cluster)
    if not title.isascii() or "=?" in title:
        title = f"=?UTF-8?B?{base64.b64encode(title.encode()).decode()}?="
    styles = {"critical": ("5", "rotating_light"), "warning": ("4", "warning"), RESOLVED: ("3", "white_check_mark")}
    priority, tag = styles.get(
        RESOLVED if message.status == RESOLVED else message.severity, ("3", "information_source")
    )
    headers = {"content-type": TEXT, "title": title, "priority": priority, "tags": tag}
    return Request(envelope.url, text_of(message, _NTFY).encode(), headers)


def _telegram(message: Message, envelope: Envelope) -> Request:
    """Builds the Telegram request. It omits `parse_mode`, so nothing is treated as markup."""
    url = urlsplit(envelope.url)
    path = url.path.rstrip("/").removesuffix("/sendMessage") + "/sendMessage"
    text = _with_title(message, envelope, _TELEGRAM)
    body: dict[str, Any] = {"text": text, "link_preview_options": {"is_disabled": True}}
    if envelope.webhook.recipients:  # without a recipient, the URL names the chat
        chat, _, topic = envelope.webhook.recipients[0].partition(":")
        body |= {"chat_id": chat, "message_thread_id": int(topic)} if topic else {"chat_id": chat}
    return _as_json(url._replace(path=path).geturl(), body)


def _alertmanager(message: Message, envelope: Envelope) -> Request:
    """Builds the Alertmanager request.

    Resolved alerts come first: if a problem has returned, its new alert has the same labels, and must stay firing.
    """
    url = urlsplit(envelope.url)
    path = url.path.rstrip("/").removesuffix("/api/v2/alerts") + "/api/v2/alerts"
    alerts = [_for_alertmanager(alert, envelope, firing=False) for alert in (*message.resolved, *message.superseded)]
    alerts += [_for_alertmanager(alert, envelope, firing=True) for alert in message.firing]
    return _as_json(url._replace(path=path).geturl(), alerts)


def _for_alertmanager(alert: Alert, envelope: Envelope, firing: bool) -> dict[str, Any]:
    now_unix_ms = envelope.now_unix_ms
    labels = {
        "alertname": alert.meta.name,
        "severity": severity_of(alert),
        "cluster": envelope.cluster,
        "tenant": alert.meta.tenant,
        "app": alert.app,
        "subject": alert.subject,
        "part": alert.part,
    }
    annotations_by_name = {"summary": alert.reason, "description": alert.advice, "logs": "\n".join(alert.log_lines)}
    ends_unix_ms = now_unix_ms + ALERTMANAGER_VALID_MS if firing else alert.resolved_unix_ms or now_unix_ms
    return {
        "labels": {name: value for name, value in labels.items() if value},
        "annotations": {name: value for name, value in annotations_by_name.items() if value},
        "startsAt": _rfc_3339(min(alert.since_unix_ms, now_unix_ms, ends_unix_ms)),
        "endsAt": _rfc_3339(ends_unix_ms),
    }


def _rfc_3339(unix_ms: int) -> str:
    return datetime.fromtimestamp(unix_ms / 1000, UTC).isoformat(timespec="milliseconds")


def _template(message: Message, envelope: Envelope) -> Request:
    first_alert = next(iter(message.alerts), Alert())
    message_id = message.id(envelope.webhook.meta.id)
    values = Placeholders(
        status=message.status,
        title=_disable_markup(message.title(envelope.cluster)),
        text=text_of(message, _TEMPLATE),
        severity=message.severity,
        cluster=envelope.cluster,
        group=message.group or message_id,
        id=message_id,
        alert=first_alert.meta.name,
        subject=_disable_markup(one_line(first_alert.subject)),
        app=first_alert.app,
        reason=_disable_markup(one_line(first_alert.reason)),
        count=len(message.alerts or message.events),
    )
    body = render_body(envelope.template, envelope.headers, values).encode()
    return Request(envelope.url, body, {"content-type": content_type(envelope.template, envelope.headers)})


_TYPES: Mapping[int, Callable[[Message, Envelope], Request]] = {
    Webhook.TYPE_JSON: _json,
    Webhook.TYPE_SLACK: _slack,
    Webhook.TYPE_DISCORD: _discord,
    Webhook.TYPE_NTFY: _ntfy,
    Webhook.TYPE_TELEGRAM: _telegram,
    Webhook.TYPE_ALERTMANAGER: _alertmanager,
    Webhook.TYPE_TEMPLATE: _template,
    Webhook.TYPE_HEARTBEAT: lambda _, envelope: Request(envelope.url, b""),
}
