"""Describes a request, and the objects that it touched, in an audit record. Pure.

Text is taken only from fields that are named here, so a new field with a password is left out by default.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from itertools import islice
from typing import Any

from google.protobuf.descriptor import FieldDescriptor

from daemon.access.audit.masking import safe_command, safe_text
from daemon.state.history import format_change, kind_name_of, name_of
from daemon.state.tenants import app_of, tenant_of
from proto import objects_pb2 as objects
from proto.audit_pb2 import AuditRecord
from proto.formats.fields import is_map
from proto.rules.callers import Scope
from raft.schema import TASK_REVISIONS, Owner, owner_of
from raft.store import Change, Store

OBJECTS_MAX = 16
DETAILS_MAX = 16
VALUES_MAX = 8  # values recorded per repeated field
DEPTH_MAX = 4

# The first of these fields that is set in a request gives the record's target.
_TARGET_FIELDS = (
    *("target", "task_id", "service", "volume", "image", "registry", "policy", "run", "run_id", "app", "app.name"),
    *("name", "node", "part.name", "schedule.meta.name", "provider.meta.name", "rule.meta.name", "tenant"),
)
_TEXT_FIELDS = frozenset(
    {
        *_TARGET_FIELDS,
        *("nodes", "node_id", "host", "kind", "path", "signal", "user", "working_dir", "reason", "value", "uses"),
        "domains",
        *("snapshot", "remove_snapshot", "restore", "clone", "move", "from_snapshot", "driver", "pool"),
        *("ids", "into", "into_app", "old_name", "new_name", "names", "only_services"),
        *("remove_labels", "unbound", "credential_helper", "cluster", "cron", "tenants"),
        *("provider", "issuer", "audience", "update", "group", "repository", "branch", "tag", "environment", "domains"),
    }
)
_OMITTED_FIELDS = frozenset(  # recorded in another way, or noise
    {
        "command",
        "entrypoint",
        "access",
        "seal",
        "size",
        "origin",
        "offset_bytes",
        "services",
        "networks",
        "volumes",
        "service_labels",
        "files",
    }
)
_RECORDED_IF_ZERO = frozenset({"replicas"})
_DRY_RUN_FIELDS = ("plan_only", "dry_run", "status_only")


def is_dry_run(request: Any) -> bool:
    return any(getattr(request, name, False) is True for name in _DRY_RUN_FIELDS)


def describe_request(record: AuditRecord, request: Any) -> None:
    """Fills in the record's target, details and command. For a stream, `request` is the first message."""
    if "start" in request.DESCRIPTOR.fields_by_name:
        request = request.start
    details: dict[str, list[str]] = {}
    for name, value in islice(_fields(request, "", DEPTH_MAX), DETAILS_MAX * VALUES_MAX):
        details.setdefault(name, []).append(value)
    target = next((name for name in _TARGET_FIELDS if name in details), None)
    if target is not None:
        record.target = safe_text(details.pop(target)[0])
    for name, values in islice(details.items(), DETAILS_MAX):
        record.details[name] = safe_text(",".join(values))
    parts = (getattr(request, name, ()) for name in ("entrypoint", "command"))
    record.command.extend(safe_command([word for part in parts for word in getattr(part, "values", part)]))
    if record.action == "exec" and (request.attach or request.HasField("debug")):
        record.action = "attach" if record.details.pop("attach", "") else "debug"


def describe_changes(record: AuditRecord, changes: Iterable[Change], scope: Scope) -> None:
    """Adds the changed objects to the record.

    Leases (reservations of addresses and the like) and revisions are omitted and tasks come last, because they are side
    effects.
    """
    relevant_changes = (change for change in changes if change.table not in ("leases", TASK_REVISIONS))
    ordered_changes = sorted(relevant_changes, key=lambda change: change.table == "tasks")
    describe_objects(record, [change.after or change.before for change in ordered_changes], scope)
    for subject, change in zip(record.objects, ordered_changes, strict=False):
        subject.change = format_change(change)


def describe_objects(record: AuditRecord, subjects: Sequence[Any], scope: Scope) -> None:
    """Adds objects to the record, and clears its tenant if they belong to several. `scope` is the method's scope."""
    if not subjects:
        return
    for subject in subjects[:OBJECTS_MAX]:
        record.objects.add(
            kind=kind_name_of(subject), name=safe_text(name_of(subject)), id=subject.meta.id, app=app_of(subject)
        )
    record.objects_omitted = len(subjects) - len(record.objects)
    tenant_subjects = [subject for subject in subjects if owner_of(subject) is Owner.TENANT]
    tenants = set(map(tenant_of, tenant_subjects))
    if len(tenants) > 1:
        record.meta.tenant = ""
    elif tenants and (scope is Scope.TENANT or len(tenant_subjects) == len(subjects)):
        record.meta.tenant = tenants.pop()
    apps = set(filter(None, map(app_of, subjects)))
    record.app = apps.pop() if len(apps) == 1 else ""


def app_named(store: Store, tenant: str, target: str) -> str:
    """Returns the app that a call without objects was about, if its target identifies one."""
    prefix, slash, _ = target.partition("/")
    if store.table(objects.App).unique("name", (tenant, prefix)) is not None:
        return prefix
    matches: list[Any] = list(filter(None, (store.get(kind, target) for kind in (objects.Task, objects.Service))))
    if not matches and target and not slash:
        matches = store.table(objects.Service).grouped(_name, target.partition(".")[0])
    apps = {entry.app for entry in matches if tenant_of(entry) == tenant}
    return apps.pop() if len(apps) == 1 else ""


def _name(service: objects.Service) -> tuple[str]:
    return (service.meta.name,)


def _fields(message: Any, prefix: str, depth: int) -> Iterator[tuple[str, str]]:
    set_fields = dict(message.ListFields())
    set_fields.update(
        {field: 0 for field in message.DESCRIPTOR.fields if field.name in _RECORDED_IF_ZERO and field not in set_fields}
    )
    for field, content in set_fields.items():
        if field.name in _OMITTED_FIELDS and field.type != FieldDescriptor.TYPE_BOOL:
            continue
        name = prefix + field.name
        if is_map(field):
            yield from ((name, str(key)) for key in sorted(islice(content, VALUES_MAX)))  # never their values
            continue
        for value in islice(content, VALUES_MAX) if field.is_repeated else [content]:
            if field.message_type is not None:
                yield from _fields(value, f"{name}.", depth - 1) if depth > 1 else ()
            elif (text := _scalar(field, value)) is not None:
                yield name, text


def _scalar(field: Any, value: Any) -> str | None:
    if field.enum_type is not None:
        enum_value = field.enum_type.values_by_number.get(value)
        prefix = field.enum_type.values[0].name.rpartition("_")[0] + "_"
        return str(value) if enum_value is None else enum_value.name.removeprefix(prefix).lower()
    if isinstance(value, str):
        return value if field.name in _TEXT_FIELDS else None
    return None if isinstance(value, bytes) else str(value).lower()
