"""Implements `alert ls`, `show`, `silence`, `silences` and `unsilence`."""

from __future__ import annotations

import argparse
from collections.abc import Sequence

from cli.connection import connect
from cli.durations import option_duration_ms
from cli.printing import humanize, output
from cli.printing.output import details_text
from connection.cluster import Cluster
from connection.failure import EXIT_OK, EXIT_USAGE, CommandFailed
from connection.plain_text import escape_controls
from proto.alerts_pb2 import (
    Alert,
    CreateSilenceRequest,
    ListAlertsReply,
    ListAlertsRequest,
    RemoveSilenceRequest,
    Silence,
)
from proto.process import clock
from spec.formatting import in_tenant
from spec.stored import noun_of

ID_CHARACTERS = 8
STATUS_ALERTS_MAX = 10
_HEADINGS = ("ID", "ALERT", "SUBJECT", "STATE", "SEVERITY", "SINCE", "REASON")


def ls(options: argparse.Namespace) -> int:
    alerts = _list(options, "list alerts", ListAlertsRequest(app=options.app, resolved=options.all)).alerts
    return output.print_list(options, alerts, lambda alert: alert.meta.id, _HEADINGS, _row, _owner)


def show(options: argparse.Namespace) -> int:
    """Shows the unresolved alerts that match the target, or else the latest resolved one."""
    target = options.target
    operation = f"show alert {options.target}"
    alerts = _list(options, operation, ListAlertsRequest(resolved=True)).alerts
    matches = [alert for alert in alerts if target in (alert.meta.name, alert.subject, alert.app or None)]
    matches = matches or [alert for alert in alerts if target and alert.meta.id.startswith(target)]
    if not matches:
        raise CommandFailed(operation, "there is no such alert; `fairway alert ls --all` lists them")
    matches = [alert for alert in matches if alert.state != Alert.STATE_RESOLVED] or matches[:1]
    if options.output == "json":
        output.print_items(matches)
    else:
        print("\n\n".join(map(_details, matches)))
    return EXIT_OK


def silence(options: argparse.Namespace) -> int:
    operation = "silence alerts"
    if "" in (options.target, options.alert):  # an unset shell variable must not widen the silence
        raise CommandFailed(operation, "the name is empty", EXIT_USAGE)
    if options.all == bool(options.target or options.alert):
        raise CommandFailed(operation, "name a target or --alert, or else use --all", EXIT_USAGE)
    duration_ms = option_duration_ms("--for", options.duration, needs_unit=True)
    request = CreateSilenceRequest(
        target=options.target, alert=options.alert, duration_ms=duration_ms, comment=options.comment
    )
    reply = connect(options).ask(operation).CreateSilence(request)
    return output.print_result(
        options,
        reply,
        f"Silenced {_format_silence_scope(reply.silence)} for {humanize.duration(duration_ms)}; "
        f"this matches {humanize.plural(reply.alert_count, 'alert')} now.\n"
        f"To end it: fairway alert unsilence {reply.silence.meta.id[:ID_CHARACTERS]}",
    )


def silences(options: argparse.Namespace) -> int:
    return output.print_list(
        options,
        _list(options, "list silences", ListAlertsRequest()).silences,
        lambda entry: entry.meta.id,
        ("ID", "MATCHES", "ENDS IN", "BY", "COMMENT"),
        lambda entry: (
            entry.meta.id[:ID_CHARACTERS],
            _format_silence_scope(entry),
            humanize.duration(entry.ends_unix_ms - clock.unix_ms()),
            entry.created_by,
            entry.comment,
        ),
        _owner,
    )


def unsilence(options: argparse.Namespace) -> int:
    operation = f"end silence {options.silence}"
    reply = connect(options).ask(operation).RemoveSilence(RemoveSilenceRequest(silence=options.silence))
    return output.print_result(options, reply.silence, f"Ended the silence of {_format_silence_scope(reply.silence)}.")


def firing_alerts(cluster: Cluster, operation: str) -> list[Alert]:
    reply = cluster.read(operation).ListAlerts(ListAlertsRequest())
    return [alert for alert in reply.alerts if alert.state == Alert.STATE_FIRING]


def print_firing(alerts: Sequence[Alert]) -> None:
    """Prints the table of firing alerts for `status`."""
    output.print_table(_HEADINGS, (_row(alert, with_tenant=True) for alert in alerts[:STATUS_ALERTS_MAX]))
    if len(alerts) > STATUS_ALERTS_MAX:
        print(f"and {len(alerts) - STATUS_ALERTS_MAX} more: fairway alert ls")


def _list(options: argparse.Namespace, operation: str, request: ListAlertsRequest) -> ListAlertsReply:
    return connect(options).read(operation).ListAlerts(request)


def _owner(item: Alert | Silence) -> str:
    return item.meta.tenant or "-"


def _state(alert: Alert) -> str:
    """Formats the state. An alert is "explained" if another alert names its cause, such as a lost host."""
    state = humanize.enum(Alert.State.DESCRIPTOR, alert.state)
    if alert.state == Alert.STATE_RESOLVED:
        ago = humanize.age(alert.resolved_unix_ms, clock.unix_ms())
        return f"{state} {ago} ago" + (" (removed)" if alert.subject_removed else "")
    return state + (" (silenced)" if alert.silenced_by else " (explained)" if alert.explained_by else "")


def _severity(alert: Alert) -> str:
    return "critical" if alert.severity else "warning"


def _row(alert: Alert, with_tenant: bool = False) -> Sequence[str]:
    subject = in_tenant(alert.subject, alert.meta.tenant if with_tenant else "")
    since = humanize.age(alert.since_unix_ms, clock.unix_ms())
    return alert.meta.id[:ID_CHARACTERS], alert.meta.name, subject, _state(alert), _severity(alert), since, alert.reason


def _details(alert: Alert) -> str:
    rows = (
        ("Alert", f"{alert.meta.name} ({alert.meta.id})"),
        ("Subject", f"{noun_of(alert.subject_kind)} {in_tenant(alert.subject, alert.meta.tenant)}"),
        ("State", f"{_state(alert)}, {_severity(alert)}"),
        ("Since", humanize.timestamp(alert.since_unix_ms)),
        ("Reason", alert.reason),
        ("Advice", alert.advice),
        ("Cause", alert.explained_by and f"alert {alert.explained_by[:ID_CHARACTERS]}"),
        ("Silence", alert.silenced_by[:ID_CHARACTERS]),
        ("Host", alert.node),
        ("Task", alert.task and f"{alert.task} ({alert.task_id})"),
        ("Log", f"\n{'':<10}".join(alert.log_lines)),
    )
    return details_text(((label, escape_controls(text)) for label, text in rows if text), 10)


def _format_silence_scope(silence: Silence) -> str:
    subject = silence.subject or (silence.app and f"app {silence.app}")
    if subject:
        return f"{silence.alert or 'all alerts'} of {in_tenant(subject, silence.meta.tenant)}"
    return (silence.alert or "all alerts") + (f" of tenant {silence.meta.tenant}" if silence.meta.tenant else "")
