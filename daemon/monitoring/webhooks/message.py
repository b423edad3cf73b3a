"""Defines one message to a webhook's receiver, and renders it as text within a size limit. Pure."""

from __future__ import annotations

import hashlib
import re
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass

from proto import objects_pb2 as objects
from proto.alerts_pb2 import ALERT_SEVERITY_CRITICAL, Alert
from proto.audit_pb2 import AuditRecord
from spec.app import DEFAULT_TENANT
from spec.audit import record_line
from spec.formatting import duration_text, plural
from spec.kinds import shortened

FIRING = "firing"
RESOLVED = "resolved"
EVENT = "event"
TITLE_CHARACTERS_MAX = 160
LINE_CHARACTERS_MAX = 400
AFFECTED_NAMES_MAX = 10
WITH_LOGS_MAX = 3  # alerts per message whose log lines are included
_OMITTED_LINES_TEXT = "... and {} more"
_CONTROLS = re.compile(r"\x1b\[[0-9;]{0,32}m|[\x00-\x08\x0e-\x1f\x7f-\x9f\u202a-\u202e\u2066-\u2069]")


@dataclass(frozen=True)
class Message:
    """Holds the alerts, events or audit records that are sent together.

    Related alerts form a group, and `firing` includes those of the group that were sent before. `affected` has further
    alerts that are caused by the firing ones. `superseded` has the alerts as they were sent before their severity rose.
    """

    firing: Sequence[Alert] = ()
    resolved: Sequence[Alert] = ()
    affected: Sequence[Alert] = ()
    superseded: Sequence[Alert] = ()
    events: Sequence[objects.Event] = ()
    records: Sequence[AuditRecord] = ()

    @property
    def alerts(self) -> list[Alert]:
        return [*self.firing, *self.resolved]

    @property
    def status(self) -> str:
        return FIRING if self.firing else RESOLVED if self.resolved else EVENT

    @property
    def severity(self) -> str:
        if self.alerts:
            return severity_of(max(self.firing or self.resolved, key=lambda alert: alert.severity))
        return "warning" if any(event.warning for event in self.events) else "info"

    @property
    def group(self) -> str:
        """Returns the alerts' group, or "" unless there is exactly one."""
        groups = set(map(group_of, self.alerts))
        return groups.pop() if len(groups) == 1 else ""

    def id(self, webhook_id: str) -> str:
        """Returns an id that is the same whichever leader sends the message."""
        parts = sorted(f"{alert.meta.id} {alert.state} {alert.severity}" for alert in self.alerts)
        parts += [f"{event.revision} {event.subject_id} {event.action}" for event in self.events]
        return hashlib.sha256("\n".join([webhook_id, *parts]).encode()).hexdigest()[:32]

    def title(self, cluster: str) -> str:
        if self.alerts:
            first, *others = self.firing or self.resolved
            text = f"[{(self.severity if self.firing else RESOLVED).upper()}] {name_of(first)}"
            text += f" and {len(others)} more" if others else ""
            text += ", by removal" if all(alert.subject_removed for alert in self.alerts) else ""
        else:
            text = event_line(self.events[0]) if len(self.events) == 1 else plural(len(self.events), EVENT)
        return one_line(text, TITLE_CHARACTERS_MAX) + (f" ({one_line(cluster, 63)})" if cluster else "")

    def lines(self) -> Iterator[str]:
        """Yields the lines of the text, the most important first."""
        for alert in self.firing:
            yield f"{name_of(alert)} since {_time(alert.since_unix_ms)}: {alert.reason}".removesuffix(": ")
        for alert in self.resolved:
            lasted_ms = alert.resolved_unix_ms - alert.since_unix_ms
            duration = f" after {duration_text(lasted_ms // 1000 * 1000)}" if lasted_ms >= 1000 else ""
            outcome = "Removed" if alert.subject_removed else "Resolved"
            yield f"{outcome}{duration}: {name_of(alert)}" + (f" (was: {alert.reason})" if alert.reason else "")
        if names := list(dict.fromkeys(map(subject_of, self.affected))):
            omitted_count = len(names) - AFFECTED_NAMES_MAX
            yield f"Affected: {', '.join(names[:AFFECTED_NAMES_MAX])}" + (
                f" and {omitted_count} more" if omitted_count > 0 else ""
            )
        yield from (f"What to do: {alert.advice}" for alert in self.firing[:1] if alert.advice)
        yield from map(event_line, self.events)
        yield from map(record_line, self.records)


@dataclass(frozen=True)
class Style:
    """Describes a service's text format. `size` measures in the unit of `size_max`; `fence` encloses log lines."""

    size_max: int
    size: Callable[[str], int] = len
    escape: Callable[[str], str] = str
    fence: str = ""
    escape_log: Callable[[str], str] | None = None


def text_of(message: Message, style: Style, title: str = "") -> str:
    """Renders the message within the style's size limit.

    Only whole lines are included, so that no escape or code fence is cut. Log lines fill the remaining space, and the
    newest are preferred.
    """
    lines = [*filter(None, [title]), *message.lines()]
    output: list[str] = []
    remaining_size = style.size_max - len(_OMITTED_LINES_TEXT) - 8

    def fits(line: str) -> bool:
        nonlocal remaining_size
        remaining_size -= style.size(line) + 1
        return remaining_size >= 0

    for line in lines:
        if not fits(escaped := style.escape(one_line(line))):
            return "\n".join([*output, _OMITTED_LINES_TEXT.format(len(lines) - len(output))])
        output.append(escaped)
    fence = [style.fence] if style.fence else []
    for alert in [alert for alert in message.firing if alert.log_lines][:WITH_LOGS_MAX]:
        heading = style.escape(one_line(f"Last log lines of {alert.task or alert.subject}:"))
        if fits("\n".join(["", heading, *fence, *fence])):
            escape = style.escape_log or style.escape
            indent = "" if fence else "| "  # so that no log line can pass for Fairway's own text
            log = list(filter(fits, (indent + escape(one_line(line)) for line in reversed(alert.log_lines))))
            output += ["", heading, *fence, *reversed(log), *fence] if log else []
    return "\n".join(output)


def one_line(text: str, characters_max: int = LINE_CHARACTERS_MAX) -> str:
    return shortened(_CONTROLS.sub("", text), characters_max)


def event_line(event: objects.Event) -> str:
    line = f"{event.kind} {event.subject or event.subject_id} {event.action}"
    line += f" by {event.actor}" if event.actor else ""
    return f"{line}: {event.message}" if event.message else line


def severity_of(alert: Alert) -> str:
    return "critical" if alert.severity == ALERT_SEVERITY_CRITICAL else "warning"


def group_of(alert: Alert) -> str:
    return alert.group or alert.meta.id


def subject_of(alert: Alert) -> str:
    tenant = alert.meta.tenant
    return alert.subject + ("" if tenant in ("", DEFAULT_TENANT) else f" of tenant {tenant}")


def name_of(alert: Alert) -> str:
    return f"{alert.meta.name} {subject_of(alert)}".strip()


def _time(unix_ms: int) -> str:
    return time.strftime("%Y-%m-%d %H:%M:%S UTC", time.gmtime(unix_ms // 1000))
