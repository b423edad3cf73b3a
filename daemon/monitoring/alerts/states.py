"""Interprets the fields of alerts and silences. Pure."""

from __future__ import annotations

from collections.abc import Iterable

from proto.alerts_pb2 import Alert, Silence

_RANKS = {Alert.STATE_FIRING: 0, Alert.STATE_PENDING: 1}


def is_open(alert: Alert) -> bool:
    return alert.state != Alert.STATE_RESOLVED


def should_notify(alert: Alert) -> bool:
    """Returns whether receivers should be notified of the alert."""
    return alert.state == Alert.STATE_FIRING and not alert.silenced_by and not alert.explained_by


def sort_alerts(alerts: Iterable[Alert]) -> list[Alert]:
    """Sorts alerts: firing, pending, resolved; then causes before effects, the worst first, the newest first."""
    return sorted(
        alerts,
        key=lambda alert: (
            _RANKS.get(alert.state, len(_RANKS)),
            -alert.resolved_unix_ms,
            bool(alert.explained_by),
            -alert.severity,
            -alert.since_unix_ms,
            alert.subject,
            alert.meta.name,
        ),
    )


def matches(silence: Silence, alert: Alert) -> bool:
    return (
        silence.meta.tenant in ("", alert.meta.tenant)
        and silence.app in ("", alert.app)
        and silence.alert in ("", alert.meta.name)
        and silence.subject in ("", alert.subject)
    )
