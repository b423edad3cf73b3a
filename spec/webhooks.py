"""Webhooks: where events of the cluster are sent (`fairway webhook`)."""

from __future__ import annotations

from typing import Any
from urllib.parse import urlsplit

from proto.rules.addresses import address_in, is_loopback, is_metadata
from proto.rules.log_receivers import Address
from spec.app import app_name_problem
from spec.forms import Form, Sealed
from spec.kinds import Text, Texts
from spec.stored import WORDS
from spec.table import Field

ALL, WARNING, AUDIT = "all", "warning", "audit"  # ALL does not include AUDIT


def address_problem(host: str) -> str:
    """Why nothing is sent to an IP address; a name is checked when it is resolved. The metadata service of a cloud has
    the host's credentials."""
    value = address_in(host)
    if value is None:
        return ""
    if is_metadata(host):
        return f"{value} is a link-local or metadata address, to which nothing is sent"
    return f"{value} is not the address of a host" if value.is_multicast or value.is_unspecified else ""


def origin_of(url: str) -> str:
    """Scheme, host and port, as `fairway allow log-receiver` takes them. The rest of the URL may be secret."""
    parts = urlsplit(url)
    return str(Address(parts.scheme, "", parts.hostname or "", parts.port or (443 if parts.scheme == "https" else 80)))


def _url_problem(text: str) -> str:
    """Says nothing of the URL that may be secret."""
    try:
        url = urlsplit(text)
        host, port = url.hostname or "", url.port
    except ValueError:
        return "is not a URL"
    if url.scheme not in ("http", "https") or not host or port == 0 or not text.isascii() or not text.isprintable():
        return "is not a URL like https://chat.example.com/hooks/1"
    if " " in text or "@" in url.netloc:
        return "must have no space and no user in it"
    return address_problem(host)


def _warning(webhook: Any) -> str:
    url = webhook.sealed_url.decode()
    if not is_loopback(urlsplit(url).hostname or ""):
        return ""
    return (
        "events go to a port of whichever host is the leader; a strict cluster sends them only after "
        f"`fairway allow log-receiver {origin_of(url)}`"
    )


def _event_problem(text: str) -> str:
    kind, _, action = text.partition(".")
    if kind in (ALL, WARNING, AUDIT) and not action:
        return ""
    return "" if kind in WORDS else f"{text!r} is not {ALL}, {WARNING}, {AUDIT}, or a kind like node or task.failed"


def _settle(webhook: Any) -> None:
    webhook.host = urlsplit(webhook.sealed_url.decode()).hostname or ""
    webhook.problem = ""
    if not webhook.events:
        webhook.events.append(WARNING)


WEBHOOK = Form(
    Field("url", "sealed_url", Sealed(rule=_url_problem), "URL to send events to; stored encrypted and never shown"),
    Field("secret", "sealed_secret", Sealed(), "key to sign requests with (HMAC-SHA256)"),
    Field(
        "event",
        "events",
        Texts(Text(rule=_event_problem), count_max=32),
        f"{ALL}, {WARNING} (default), a kind such as node, an action such as task.failed, or {AUDIT}",
    ),
    Field("app", "only_app", Text(rule=app_name_problem), "only events of this app"),
    needs=("url",),
    settle=_settle,
    warning=_warning,
)
