"""Chooses the records to delete, so that the audit log stays within its age and size limits. Pure."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterator, Sequence
from operator import attrgetter

from daemon.access.audit.index import Entry
from proto import objects_pb2 as objects
from proto.audit_pb2 import AuditRetention
from raft.store import Store
from spec.audit import AGE_MS_DEFAULT, BYTES_DEFAULT

FILL_AFTER_TRIM = 0.9  # fraction of the size limit, so that a full log is not trimmed again for every new record

# The space is shared equally among tenants, then between allowed and other calls, then among actors.
_GROUPING_KEYS: Sequence[Callable[[Entry], Hashable]] = (
    attrgetter("tenant"),
    attrgetter("allowed"),
    attrgetter("actor"),
)


def retention_of(store: Store) -> AuditRetention:
    cluster = next(iter(store.table(objects.Cluster)), objects.Cluster())
    return AuditRetention(
        age_ms_max=cluster.audit_age_ms_max or AGE_MS_DEFAULT, bytes_max=cluster.audit_bytes_max or BYTES_DEFAULT
    )


def to_delete(entries: Sequence[Entry], oldest_unix_ms: int, bytes_max: int) -> list[Entry]:
    """Returns the entries to delete. `entries` must be sorted oldest first.

    All expired entries are deleted. If the log is still too large, the tenants and actors that use more than an equal
    share of it lose their oldest entries.
    """
    expired_entries = [entry for entry in entries if entry.unix_ms < oldest_unix_ms]
    recent_entries = [entry for entry in entries if entry.unix_ms >= oldest_unix_ms]
    if _size(recent_entries) <= bytes_max:
        return expired_entries
    return [*expired_entries, *_excess_entries(recent_entries, int(bytes_max * FILL_AFTER_TRIM), _GROUPING_KEYS)]


def _excess_entries(
    entries: Sequence[Entry], available_bytes: int, grouping_keys: Sequence[Callable[[Entry], Hashable]]
) -> Iterator[Entry]:
    if not grouping_keys:
        for entry in reversed(entries):
            available_bytes -= entry.size_bytes
            if available_bytes < 0:
                yield entry
        return
    groups: dict[Hashable, list[Entry]] = {}
    for entry in entries:
        groups.setdefault(grouping_keys[0](entry), []).append(entry)
    for index, group in enumerate(sorted(groups.values(), key=_size)):
        group_excess = list(_excess_entries(group, available_bytes // (len(groups) - index), grouping_keys[1:]))
        available_bytes -= _size(group) - _size(group_excess)
        yield from group_excess


def _size(entries: Sequence[Entry]) -> int:
    return sum(entry.size_bytes for entry in entries)
