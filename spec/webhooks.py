"""Defines webhooks, which receive the cluster's alerts and events (`fairway webhook`).

Fields that begin with `sealed_` are stored encrypted. A "heartbeat" webhook is called at regular intervals, so that an
outside monitor notices when the calls stop.

A `Field` maps a command-line option to a protobuf field and a value type (spec/table.py). `at` is the option being
checked, and collects its errors.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any
from urllib.parse import parse_qs, urlsplit

from proto.rules.addresses import address_in, is_loopback, is_metadata
from proto.rules.levels import MONITORING_LEVEL
from proto.rules.log_receivers import Address
from proto.webhooks_pb2 import Webhook
from spec.alerts import DEFAULT_ALERTS
from spec.app import app_name_problem
from spec.forms import CA_PEM, Form, Sealed, SealedLines
from spec.kinds import Choice, Duration, Text, TextList, rule_from_parser
from spec.problems import KeyPath
from spec.stored import STORED_BY_NAME
from spec.table import Field
from spec.webhook_bodies import headers_in, template_problem

ALL = "all"  # includes neither AUDIT nor ALERT
WARNING = "warning"
AUDIT = "audit"
ALERT = "alert"
CRITICAL_ALERTS = f"{ALERT}.critical"
STARTTLS = "smtp"
IMPLICIT_TLS = "smtps"
PLAIN_SMTP = "smtp+insecure"
MAIL_PORTS = {STARTTLS: 587, IMPLICIT_TLS: 465, PLAIN_SMTP: 25}
PORTS = {"http": 80, "https": 443, **MAIL_PORTS}
HEARTBEAT_INTERVAL_MS = 60_000
TYPES = Choice({name.removeprefix("TYPE_").lower(): number for name, number in Webhook.Type.items()})

_MAIL_ADDRESS = re.compile(r"[\w!#$%&'*+/=?^`{|}~-]+(\.[\w!#$%&'*+/=?^`{|}~-]+)*@[\w-]+(\.[\w-]+)*", re.ASCII)
_CHAT = re.compile(r"(-?\d{1,20}|@\w{1,64})(:\d{1,10})?", re.ASCII)
_HTTP_TYPES = frozenset(Webhook.Type.values()) - {Webhook.TYPE_EMAIL}
_TYPES_BY_OPTION = {  # options that only some types use
    "secret": _HTTP_TYPES - {Webhook.TYPE_HEARTBEAT},
    "header": _HTTP_TYPES,
    "template": {Webhook.TYPE_TEMPLATE},
    "to": {Webhook.TYPE_EMAIL, Webhook.TYPE_TELEGRAM},
    "from": {Webhook.TYPE_EMAIL},
    "every": {Webhook.TYPE_HEARTBEAT},
}
_REQUIRED_OPTIONS = {Webhook.TYPE_EMAIL: ("to", "from"), Webhook.TYPE_TEMPLATE: ("template",)}


def address_problem(host: str) -> str:
    """Returns why nothing may be sent to an IP address, or "". Host names are checked when they are resolved.

    A cloud's metadata service is off limits because it holds the host's credentials.
    """
    value = address_in(host)
    if value is None:
        return ""
    if is_metadata(host):
        return f"{value} is a link-local or metadata address, to which nothing is sent"
    return f"{value} is not the address of a host" if value.is_multicast or value.is_unspecified else ""


def port_of(url: str) -> int:
    parts = urlsplit(url)
    return parts.port or PORTS[parts.scheme]


def origin_of(url: str) -> str:
    """Returns the scheme, host and port for `fairway allow log-receiver`. The rest of the URL may be secret."""
    parts = urlsplit(url)
    return str(Address("tcp" if parts.scheme in MAIL_PORTS else parts.scheme, "", parts.hostname or "", port_of(url)))


def names_alerts(event: str) -> bool:
    return event.partition(".")[0] == ALERT


def gets_alerts(webhook: Webhook) -> bool:
    """Returns whether alerts are sent to the webhook. A heartbeat's events instead name the alerts that stop it."""
    return any(map(names_alerts, webhook.events)) and webhook.type != Webhook.TYPE_HEARTBEAT


def level_for(webhook: Webhook) -> int:
    """Returns the feature level (version of the cluster's data) that the webhook needs, or 0.

    An older leader would send it JSON or nothing, and would store a password in plaintext.
    """
    newer_fields = (
        webhook.type,
        webhook.sealed_template,
        webhook.sealed_headers,
        webhook.sealed_password,
        webhook.ca_pem,
    )
    return MONITORING_LEVEL if any(newer_fields) or any(map(names_alerts, webhook.events)) else 0


def _url_problem(text: str) -> str:
    """Returns why the URL is invalid, or "". Never quotes the parts that may be secret."""
    try:
        url = urlsplit(text)
        host = url.hostname or ""
        port = url.port
    except ValueError:
        return "is not a URL"
    if url.scheme not in PORTS or not host or port == 0 or not text.isascii() or not text.isprintable():
        return "is not a URL like https://chat.example.com/hooks/1"
    if " " in text or "@" in url.netloc:
        return "must have no space and no user in it"
    return address_problem(host)


def _check(webhook: Webhook, at: KeyPath) -> None:
    url = webhook.sealed_url.decode(errors="replace")
    if url and not _url_problem(url):
        for key, problem in (
            *_misplaced_options(webhook),
            *_connection_problems(webhook, url),
            *_content_problems(webhook, url),
        ):
            at[key].refuse(problem)


def _misplaced_options(webhook: Webhook) -> Iterator[tuple[str, str]]:
    type_name = TYPES.format_value(webhook.type)
    for field in WEBHOOK.fields:
        if field.key in _TYPES_BY_OPTION:
            value = getattr(webhook, field.target)
            if value and webhook.type not in _TYPES_BY_OPTION[field.key]:
                yield field.key, f"has no effect with the type {type_name}"
            elif not value and field.key in _REQUIRED_OPTIONS.get(webhook.type, ()):
                yield field.key, f"is missing; the type {type_name} needs it"
    if AUDIT in webhook.events and webhook.type != Webhook.TYPE_JSON:
        yield "event", f"{AUDIT} needs the type json"
    only_alerts = webhook.type in (Webhook.TYPE_ALERTMANAGER, Webhook.TYPE_HEARTBEAT)
    if only_alerts and not all(map(names_alerts, webhook.events)):
        yield "event", f"must name alerts with the type {type_name}"


def _connection_problems(webhook: Webhook, url: str) -> Iterator[tuple[str, str]]:
    parts = urlsplit(url)
    if webhook.type != Webhook.TYPE_EMAIL and parts.scheme in MAIL_PORTS:
        yield "type", "must be email for a mail server"
    elif webhook.type == Webhook.TYPE_EMAIL and (parts.scheme not in MAIL_PORTS or parts.path[1:] or parts.query):
        yield "url", "must be smtp://HOST[:PORT] for STARTTLS, or smtps://HOST[:PORT] for implicit TLS"
    elif webhook.type == Webhook.TYPE_NTFY and not parts.path.strip("/"):
        yield "url", "must end with the topic, as in https://ntfy.sh/TOPIC"
    if bool(webhook.user) != bool(webhook.sealed_password):
        yield "password" if webhook.user else "user", "is missing; a login needs user and password"
    if parts.scheme in ("http", PLAIN_SMTP):
        if webhook.sealed_password:
            yield "password", f"is never sent without TLS, which {parts.scheme}:// lacks"
        if webhook.ca_pem:
            yield "ca", f"has no effect without TLS, which {parts.scheme}:// lacks"


def _content_problems(webhook: Webhook, url: str) -> Iterator[tuple[str, str]]:
    if webhook.type == Webhook.TYPE_EMAIL:
        for key, address in (("from", webhook.sender), *(("to", recipient) for recipient in webhook.recipients)):
            if address and not _MAIL_ADDRESS.fullmatch(address):
                yield key, f"{address!r} is not one address like ops@example.com"
    elif webhook.type == Webhook.TYPE_TELEGRAM:
        chats = [*webhook.recipients, *parse_qs(urlsplit(url).query).get("chat_id", ())]
        if len(chats) != 1 or not _CHAT.fullmatch(chats[0]):
            yield "to", "must name one chat, such as --to=-1001234567890, --to=CHAT:TOPIC or --to @channel"
    headers = webhook.sealed_headers.decode(errors="replace")
    template = "" if rule_from_parser(headers_in)(headers) else webhook.sealed_template.decode(errors="replace")
    if template and (problem := template_problem(template, headers_in(headers))):
        yield "template", problem


def _warning(webhook: Any) -> str:
    return "; ".join(filter(None, (_url_warning(webhook.sealed_url.decode()), *map(_event_warning, webhook.events))))


def _event_warning(event: str) -> str:
    name = event.partition(".")[2]
    if not names_alerts(event) or name in ("", "critical", WARNING, *DEFAULT_ALERTS):
        return ""
    return f"there is no default alert {name!r}, so {event} matches only a service's own rule of that name"


def _url_warning(url: str) -> str:
    parts = urlsplit(url)
    if (parts.scheme, parts.port) in ((STARTTLS, 465), (IMPLICIT_TLS, 587), (IMPLICIT_TLS, 25)):
        return "most mail servers need smtps:// on port 465, and smtp:// on 587 and 25; check with `fairway alert test`"
    if not is_loopback(parts.hostname or ""):
        return ""
    return (
        "events go to a port of whichever host is the leader; a strict cluster sends them only after "
        f"`fairway allow log-receiver {origin_of(url)}`"
    )


def _event_problem(text: str) -> str:
    kind, _, action = text.partition(".")
    if kind == ALERT or (kind in (ALL, WARNING, AUDIT) and not action) or kind in STORED_BY_NAME:
        return ""
    return f"{text!r} is not {ALL}, {WARNING}, {ALERT}, {AUDIT}, or a kind like node or task.failed"


def _fill_defaults(webhook: Any) -> None:
    webhook.host = urlsplit(webhook.sealed_url.decode()).hostname or ""
    webhook.problem = ""
    if webhook.type == Webhook.TYPE_HEARTBEAT:
        webhook.interval_ms = webhook.interval_ms or HEARTBEAT_INTERVAL_MS
    if not webhook.events:
        default_events = {Webhook.TYPE_JSON: WARNING, Webhook.TYPE_HEARTBEAT: CRITICAL_ALERTS}
        webhook.events.append(default_events.get(webhook.type, ALERT))


WEBHOOK = Form(
    Field("url", "sealed_url", Sealed(rule=_url_problem), "URL to send to; stored encrypted and never shown"),
    Field(
        "type",
        "type",
        TYPES,
        "json (default), slack, discord, ntfy, telegram, alertmanager, template, email or heartbeat",
    ),
    Field(
        "event",
        "events",
        TextList(Text(rule=_event_problem), count_max=32),
        f"{ALERT}, {CRITICAL_ALERTS} or one like alert.host-down; for events {ALL}, {WARNING}, a kind such as node or "
        f"an action such as task.failed; or {AUDIT} (default: {WARNING} with json, otherwise {ALERT})",
    ),
    Field("app", "only_app", Text(rule=app_name_problem), "only alerts and events of this app"),
    Field("secret", "sealed_secret", Sealed(), "key to sign requests with (HMAC-SHA256)"),
    Field(
        "header",
        "sealed_headers",
        SealedLines(rule=rule_from_parser(headers_in), characters_max=16_384),
        "HTTP header as 'Name: value'; stored encrypted; - for standard input",
    ),
    Field("template", "sealed_template", Sealed(characters_max=16_384), "body of requests; stored encrypted"),
    Field("to", "recipients", TextList(Text(characters_max=254), count_max=50), "e-mail address, or Telegram chat"),
    Field("from", "sender", Text(characters_max=254), "address that e-mail is sent from"),
    Field("user", "user", Text(r"[^\x00-\x1f]+", what="a name", characters_max=254), "user to log in with"),
    Field("password", "sealed_password", Sealed(), "password of the user; stored encrypted and sent only over TLS"),
    Field("ca", "ca_pem", CA_PEM, "CA of a private server, as text in PEM"),
    Field("every", "interval_ms", Duration(10_000, 86_400_000), "interval of a heartbeat (default: 1m)"),
    needs=("url",),
    rule=_check,
    settle=_fill_defaults,
    warning=_warning,
    level=level_for,
)
