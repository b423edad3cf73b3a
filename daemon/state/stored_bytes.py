"""Counts the bytes that a tenant keeps in the cluster's state, and those that a change would add. Pure."""

from __future__ import annotations

from collections import Counter
from copy import deepcopy
from typing import Any

from daemon.state.tenants import tenant_of
from proto import objects_pb2 as objects
from proto.http_pb2 import Certificate
from proto.releases_pb2 import Release
from raft.schema import KINDS, Owner
from raft.store import Change, Store
from raft.view import unfiltered
from spec.single_task import tasks_max

TASK_BYTES = 1024  # the estimate for a task that is yet to be created; a running one has about 500
BOOKKEEPING_BYTES_MAX = 1024  # what a change may add uncounted to an app or a volume, such as a removal mark
SHRUNK_RATIO = 0.9  # a new spec that is at most this fraction of the old one's size is not counted

_COUNTED = (*(kind.message for kind in KINDS if kind.owner is Owner.TENANT), Certificate)


class _BytesByTenant:
    """Keeps running sums by tenant over one table (raft/derived.py)."""

    def __init__(self) -> None:
        self.sums: Counter[str] = Counter()

    def change(self, _identifier: str, before: Any, after: Any) -> None:
        for stored, sign in ((before, -1), (after, 1)):
            if stored is not None:
                tenant = tenant_of(stored)
                self.sums[tenant] += sign * stored.ByteSize()
                if not self.sums[tenant]:
                    del self.sums[tenant]


def stored_bytes(store: Store, tenant: str) -> int:
    """Returns the serialised size of the tenant's objects. Only changes since the last call are measured."""
    return sum(unfiltered(store).table(kind).derived(_BytesByTenant).sums[tenant] for kind in _COUNTED)


def added_bytes(change: Change) -> int:
    """Returns what a change counts against the quota; negative where it frees bytes.

    Removing, stopping, scaling down and restarting count nothing, although they may write a few bytes."""
    before: Any = change.before
    after: Any = change.after
    if isinstance(after or before, objects.Task | objects.TaskRevision | Release):
        return 0  # these derive from a service, whose own change has counted them
    size_difference: int = (after.ByteSize() if after is not None else 0) - (
        before.ByteSize() if before is not None else 0
    )
    if getattr(after, "removing", False):
        return min(size_difference, 0)
    if isinstance(after, objects.Service):
        return _added_by_service(before, after, size_difference)
    if (
        before is not None
        and isinstance(after, objects.App | objects.Volume)
        and size_difference <= BOOKKEEPING_BYTES_MAX
    ):
        return min(size_difference, 0)
    return size_difference


def _added_by_service(before: objects.Service | None, after: objects.Service, size_difference: int) -> int:
    """Includes the tasks and the revision that the orchestrator creates afterwards."""
    task_bytes = max(tasks_max(after.spec) - (tasks_max(before.spec) if before is not None else 0), 0) * TASK_BYTES
    if before is not None:
        old_settings = _settings(before)
        new_settings = _settings(after)
        # A smaller spec adds bytes at first, as the old one is kept too. But it lets a tenant get back under its quota.
        if new_settings == old_settings or new_settings.ByteSize() <= old_settings.ByteSize() * SHRUNK_RATIO:
            return task_bytes
    return task_bytes + size_difference + after.spec.ByteSize()


def _settings(service: objects.Service) -> objects.Service:
    """Returns the labels and the spec, without what scaling and restarts change."""
    spec = deepcopy(service.spec)
    for name in ("replicas", "autoscale", "zones", "restarted"):
        spec.ClearField(name)
    return objects.Service(meta=objects.Meta(labels=service.meta.labels), spec=spec)
