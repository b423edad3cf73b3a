"""Formats audit records as text and JSON, and validates their retention limits."""

from __future__ import annotations

import shlex
from typing import Any

from proto.audit_pb2 import AuditObject, AuditRecord, AuditRetention
from spec.formatting import bytes_text, duration_text

AGE_MS_DEFAULT = 90 * 86_400_000
AGE_MS_MIN = 60_000
AGE_MS_MAX = 365 * 86_400_000
BYTES_DEFAULT = 8 << 20  # every voter holds the log in memory
BYTES_MIN = 64 << 10
BYTES_MAX = 64 << 20
OBJECTS_SHOWN_MAX = 3


def retention_problem(retention: AuditRetention) -> str:
    if retention.age_ms_max and not AGE_MS_MIN <= retention.age_ms_max <= AGE_MS_MAX:
        return f"the age must be between {duration_text(AGE_MS_MIN)} and {duration_text(AGE_MS_MAX)}"
    if retention.bytes_max and not BYTES_MIN <= retention.bytes_max <= BYTES_MAX:
        return f"the size must be between {bytes_text(BYTES_MIN)} and {bytes_text(BYTES_MAX)}"
    return ""


def outcome_word(record: AuditRecord) -> str:
    return AuditRecord.Outcome.Name(record.outcome).removeprefix("OUTCOME_").lower()


def record_fields(record: AuditRecord) -> dict[str, Any]:
    """Returns the record as a dictionary for JSON output."""
    names = [field.name for field in AuditObject.DESCRIPTOR.fields]
    return {
        "id": record.meta.id,
        "revision": record.meta.version,
        "unix_ms": record.unix_ms,
        "actor": record.actor,
        "origin": record.origin,
        "tenant": record.meta.tenant,
        "app": record.app,
        "action": record.action,
        "target": record.target,
        "outcome": outcome_word(record),
        "reason": record.reason,
        "objects": [{name: getattr(subject, name) for name in names} for subject in record.objects],
        "objects_omitted": record.objects_omitted,
        "details": dict(sorted(record.details.items())),
        "command": list(record.command),
        "count": record.count or 1,
        "last_unix_ms": record.last_unix_ms or record.unix_ms,
    }


def record_line(record: AuditRecord) -> str:
    """Formats the record on one line, without its time.

    Values supplied by the caller are quoted, so that they cannot be mistaken for another part of the line.
    """
    parts = [shlex.quote(record.actor), f"from {record.origin}" if record.origin else ""]
    parts += [f"in {record.meta.tenant}" if record.meta.tenant else "", outcome_word(record), record.action]
    parts += [shlex.quote(record.target) if record.target else ""]
    parts += [f"{name}={shlex.quote(value)}" for name, value in sorted(record.details.items())]
    if record.objects:
        object_texts = [_format_object(subject) for subject in record.objects[:OBJECTS_SHOWN_MAX]]
        omitted_count = len(record.objects) - len(object_texts) + record.objects_omitted
        parts.append(f"[{', '.join(object_texts)}{f', {omitted_count} more' if omitted_count else ''}]")
    parts += [f"({record.count} times)" if record.count > 1 else "", f"({record.reason})" if record.reason else ""]
    parts += ["--", *map(shlex.quote, record.command)] if record.command else []
    line = " ".join(filter(None, parts))
    return "".join(char if char.isprintable() else char.encode("unicode_escape").decode() for char in line)


def _format_object(subject: AuditObject) -> str:
    return " ".join(filter(None, (subject.kind, shlex.quote(subject.name or subject.id), subject.change)))
