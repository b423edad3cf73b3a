"""To whom the past belongs. Pure."""

from __future__ import annotations

from functools import cache

from proto import objects_pb2 as objects
from raft.schema import Owner, kind_of_table
from raft.store import Store
from raft.view import whole
from spec.stored import WORDS


def owner_of_event(event: objects.Event) -> Owner:
    return _owner_of_word(event.kind)


def predates_tenant(store: Store, name: str, unix_ms: int) -> bool:
    """Whether that moment belongs to an earlier tenant of the same name, which was removed."""
    tenant = whole(store).table(objects.Tenant).unique("name", name)
    return tenant is not None and tenant.isolated and unix_ms < tenant.meta.created_unix_ms


@cache
def _owner_of_word(word: str) -> Owner:
    table = WORDS[word].plural if word in WORDS else word
    kind = kind_of_table("task_files" if table == "files" else table)
    return kind.owner if kind is not None else Owner.ADMINS
