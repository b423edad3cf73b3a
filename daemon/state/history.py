"""Names objects in events and audit records, and finds who may see an event. Pure.

An `Owner` says whom a kind of object belongs to, such as a tenant or the admins. `WORD_OF` maps a store table to the
name of its kind in the API.
"""

from __future__ import annotations

from functools import cache
from typing import Any

from daemon.state.files import format_file_kind
from proto import objects_pb2 as objects
from proto.alerts_pb2 import Alert
from raft.schema import CREATED, REMOVED, UPDATED, Kind, Owner, kind_of_message, kind_of_table
from raft.store import Change, Store
from raft.view import unfiltered
from spec.app import DEFAULT_TENANT
from spec.stored import STORED_BY_NAME, WORD_OF


def kind_name_of(stored: Any) -> str:
    if isinstance(stored, objects.TaskFile):
        return format_file_kind(stored.kind)
    table = kind_of_message(type(stored)).table
    return WORD_OF.get(table) or table.removesuffix("s").replace("_", "-")


def name_of(stored: Any) -> str:
    if isinstance(stored, Alert):
        return stored.subject
    app = getattr(stored, "app", "")
    return f"{app}/{stored.meta.name}" if app else stored.meta.name


def format_change(change: Change) -> str:
    return CREATED if change.before is None else REMOVED if change.after is None else UPDATED


def owner_of_event(event: objects.Event) -> Owner:
    if event.kind == "certificate":  # shared with all hosts, but belongs to the tenant whose route it serves
        return Owner.TENANT
    kind = _kind_named(event.kind)
    return kind.owner_with(event.tenant) if kind is not None else Owner.ADMINS


def predates_tenant(store: Store, name: str, unix_ms: int) -> bool:
    """Returns whether that time belongs to an earlier, removed tenant of the same name."""
    tenant = unfiltered(store).table(objects.Tenant).unique("name", name)
    return name != DEFAULT_TENANT and (tenant is None or unix_ms < tenant.meta.created_unix_ms)


@cache
def _kind_named(kind_name: str) -> Kind | None:
    table = STORED_BY_NAME[kind_name].plural if kind_name in STORED_BY_NAME else f"{kind_name.replace('-', '_')}s"
    return kind_of_table("task_files" if table == "files" else table)
