"""Finds the revision that a task refers to by its id alone, without a store.

The id of a `TaskRevision` is a hash of its content, so one lookup table serves all stores of a process, and a function
of a task remains pure. The table holds weak references. Each store and transaction that has a revision keeps it alive.
After its deletion, so does every undelivered notice of that change, since the reader may still have one of its tasks.
"""

from __future__ import annotations

import threading
from collections import deque
from weakref import WeakValueDictionary

from proto.objects_pb2 import ServiceSpec, TaskRevision

RETIRED_BYTES_MAX = 2 << 20


class SharedRevision:
    """Holds a revision in memory, with what readers have derived from it (daemon/state/task_spec.py)."""

    __slots__ = ("__weakref__", "redacted", "revision", "size_bytes", "slot_volumes", "variants")

    def __init__(self, revision: TaskRevision) -> None:
        self.revision = revision
        self.size_bytes = revision.ByteSize()
        self.slot_volumes = revision.slot_volumes  # cached, because reading a protobuf field is slower
        self.variants: dict[tuple[int, int, int], ServiceSpec] = {}
        self.redacted: SharedRevision | None = None


class _Retired:
    """Keeps recently deleted revisions alive, for handlers that have read a task and then waited for a host."""

    def __init__(self) -> None:
        self._revisions: deque[SharedRevision] = deque()
        self._bytes = 0

    def add(self, shared: SharedRevision) -> None:
        self._revisions.append(shared)
        self._bytes += shared.size_bytes
        while self._bytes > RETIRED_BYTES_MAX:
            self._bytes -= self._revisions.popleft().size_bytes


SHARED: WeakValueDictionary[str, SharedRevision] = WeakValueDictionary()  # by id; only `share` adds to it
_retired = _Retired()
_lock = threading.Lock()  # the Raft thread has a store of its own


def share(revision: TaskRevision) -> SharedRevision:
    """Keeps the revision in SHARED for as long as the caller holds the result."""
    with _lock:
        shared = SHARED.get(revision.meta.id)
        if shared is None:
            shared = SHARED[revision.meta.id] = SharedRevision(revision)
        return shared


def retire(shared: SharedRevision) -> None:
    """Keeps a revision alive for a while after a store has deleted it."""
    with _lock:
        _retired.add(shared)
