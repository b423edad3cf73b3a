"""Collects the changes of a plan, and shows the store with those changes laid over it.

A plan is a function `plan(draft, ...) -> value`. `Writer.commit` runs it and commits the draft.

Planners read and change through the draft, so that a later step of the same pass sees what an earlier one
decided; each object ends up in the transaction at most once, and only if it really differs.

A pass is one run of a plan. A fault boundary catches and records an error in the planning of one object, so that the
other objects are still planned.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from copy import deepcopy
from functools import cached_property
from itertools import chain, starmap
from typing import Any, TypeVar, TypeVarTuple

from google.protobuf.message import Message

from daemon.state.allocator import LeasePool
from daemon.state.pools import Pools
from daemon.state.rehearsal import is_rehearsal
from daemon.state.tasks.disconnected import mass_return_unix_ms
from daemon.state.tasks.lifecycle import order_unix_ms, resumable
from daemon.state.tenants import Strictness
from proto import objects_pb2 as objects
from proto.process.fault_boundary import NO_BOUNDARY, FaultBoundary, Rejected
from raft.schema import KINDS, meta_of
from raft.settings import RaftSettings
from raft.store import OPERATIONS_MAX, Store
from raft.transaction import PLAN_BYTES_MAX, TransactionBuilder
from raft.view import unfiltered
from spec.formatting import bytes_text

M = TypeVar("M", bound=Message)
T = TypeVar("T")
Arguments = TypeVarTuple("Arguments")
KeyAndTask = tuple[tuple[str, str], objects.Task]  # a task's key in the draft, and the task

CHANGES_MAX = 1_000  # the most objects that one pass changes; the rest wait for the next pass
ATOMIC_BYTES_MAX = PLAN_BYTES_MAX * 3 // 2  # the limit for changes that must be committed together
_MESSAGES = {kind.message.__name__: kind.message for kind in KINDS}


class Draft:
    """Holds a plan's changes; not thread-safe. `now_unix_ms` is the time of the whole pass, `new_id` makes ids."""

    def __init__(
        self, store: Store, now_unix_ms: int, new_id: Callable[[], str], boundary: FaultBoundary = NO_BOUNDARY
    ) -> None:
        self.boundary = boundary
        # The undo log of a step in `isolate`: the draft's earlier entry for each touched object, with a deep copy.
        self._undo: dict[tuple[str, str], tuple[Message | None, Message | None] | None] | None = None
        self.store = store
        self.now_unix_ms = now_unix_ms
        self.jumped_unix_ms = 0  # when the leader's clock last jumped forward; running timers start again then
        self.new_id = new_id
        self.wake_at_unix_ms: int | None = None
        self._changed: dict[tuple[str, str], Message | None] = {}
        # Tasks by service id and slot. The slot None lists the tasks of all slots.
        self._stored_task_cache: dict[tuple[str, int | None], list[KeyAndTask]] = {}
        self._created_tasks: dict[tuple[str, int | None], list[KeyAndTask]] = {}
        self._unmeasured_keys: list[tuple[str, str]] = []  # keys of the changed objects whose size `_bytes` lacks
        self._bytes = 0
        self._newest_unix_ms: dict[str, int] = {}
        self._checked_objects: list[Message] = []
        self._level = 1  # the feature level that the commit requires

    @cached_property
    def leases(self) -> LeasePool:
        return LeasePool(self.store)

    @property
    def change_count(self) -> int:
        """Counts the objects that the plan has touched, also those that it has left as they were."""
        return len(self._changed)

    def scratch(self) -> Draft:
        """Returns an empty draft of the same store, for trying changes that are not to be committed."""
        return Draft(self.store, self.now_unix_ms, self.new_id)

    def discard(self) -> None:
        """Drops all changes. The plan must end after this."""
        self._changed.clear()
        self._checked_objects.clear()

    def require_feature_level(self, feature_level: int) -> None:
        """Makes the commit fail in a cluster below this feature level."""
        self._level = max(self._level, feature_level)

    def check(self, stored: Message) -> None:
        """Makes the commit fail unless this object is still as it was read."""
        self._checked_objects.append(stored)

    @cached_property
    def pools(self) -> Pools:
        """Returns the space that all tenants' volumes have reserved. A plan adds the volumes that it places."""
        all_volumes = () if unfiltered(self.store) is self.store else unfiltered(self.store).table(objects.Volume)
        visible_volumes = self.store.table(objects.Volume)
        granted_pools = {
            tenant.meta.name: tenant.pools for tenant in unfiltered(self.store).table(objects.Tenant) if tenant.isolated
        }
        volumes = chain(self.volumes(), (volume for volume in all_volumes if volume.meta.id not in visible_volumes))
        return Pools(volumes, granted_pools, is_rehearsal(self.store))

    @cached_property
    def strictness(self) -> Strictness:
        return Strictness(self.store)

    @cached_property
    def resumable_tasks(self) -> dict[tuple[str, int, int], list[objects.Task]]:
        """Returns the stored resumable tasks by service id, slot and job run, ignoring the draft's changes."""
        tasks_by_run: dict[tuple[str, int, int], list[objects.Task]] = {}
        for task in self.store.table(objects.Task).where(resumable):
            tasks_by_run.setdefault((task.service_id, task.slot, task.run), []).append(task)
        return tasks_by_run

    @cached_property
    def mass_return_unix_ms(self) -> int:
        return mass_return_unix_ms(self.store)

    def newest_task_unix_ms(self, service_id: str) -> int:
        """Returns the time of a service's newest stored task, as `age_key` sorts them; 0 if it has none."""
        if service_id not in self._newest_unix_ms:
            tasks = self.store.table(objects.Task).by("service", service_id)
            self._newest_unix_ms[service_id] = max(map(order_unix_ms, tasks), default=0)
        return self._newest_unix_ms[service_id]

    @property
    def full(self) -> bool:
        """Returns whether the draft is so large that this pass should begin no further change."""
        return len(self._changed) >= CHANGES_MAX or self.size_bytes >= PLAN_BYTES_MAX

    def has_room(self, size_bytes: int) -> bool:
        """Returns whether an atomic set of changes of this size fits into the pass. Anything fits an empty draft."""
        return not self._changed or self.size_bytes + size_bytes <= ATOMIC_BYTES_MAX

    def isolate(self, owner_id: str, step: Callable[[*Arguments], T], *arguments: *Arguments) -> T | None:
        """Runs a planning step for one object, and returns its result.

        If the step raises, or makes the plan too large to commit, its changes are undone, a fault is recorded for the
        object, and the result is None. Leases and pool space that the step took stay taken for this pass.
        """
        assert self._undo is None, "steps do not nest"
        self._undo = {}
        saved_size = (self._bytes, self._unmeasured_keys.copy())

        def run() -> T | None:
            result = step(*arguments)
            if self._undo and (self.size_bytes > ATOMIC_BYTES_MAX or len(self._changed) > OPERATIONS_MAX):
                self._require_committable()
            return result

        def roll_back() -> None:
            self._roll_back()
            self._bytes, self._unmeasured_keys = saved_size

        try:
            return self.boundary.plan(owner_id, run, roll_back)
        finally:
            self._undo = None

    def wake_at(self, unix_ms: int) -> None:
        """Asks for another pass at that time, if nothing happens before."""
        if self.wake_at_unix_ms is None or unix_ms < self.wake_at_unix_ms:
            self.wake_at_unix_ms = unix_ms

    def take_wake(self) -> int | None:
        """Returns and clears the earliest time that `wake_at` has requested."""
        unix_ms = self.wake_at_unix_ms
        self.wake_at_unix_ms = None
        return unix_ms

    def get(self, message: type[M], identifier: str) -> M | None:
        """Returns an object with the draft's changes applied. It is read-only: use `edit` to change it."""
        key = (message.__name__, identifier)
        if key in self._changed:
            changed_object: Any = self._changed[key]
            return None if changed_object is None else changed_object
        return self.store.get(message, identifier)

    def edit(self, stored: M) -> M:
        """Returns a copy of the object that the plan may change in place; the same copy each time."""
        key = (type(stored).__name__, meta_of(stored).id)
        self._save_for_undo(key)
        editable: Any = self._changed.get(key)
        if editable is None:
            editable = type(stored)()
            editable.CopyFrom(stored)
            self._changed[key] = editable
            self._unmeasured_keys.append(key)
        result: M = editable
        return result

    def create(self, new_object: M) -> M:
        """Adds a new object; its id must be set. It may still be changed in place."""
        key = (type(new_object).__name__, meta_of(new_object).id)
        self._save_for_undo(key)
        self._changed[key] = new_object
        self._unmeasured_keys.append(key)
        if isinstance(new_object, objects.Task):
            for slot in (new_object.slot, None):
                self._created_tasks.setdefault((new_object.service_id, slot), []).append((key, new_object))
        return new_object

    def update(self, changed: Message) -> None:
        """Replaces an object with a changed copy of it."""
        key = (type(changed).__name__, meta_of(changed).id)
        self._save_for_undo(key)
        self._changed[key] = changed
        self._unmeasured_keys.append(key)

    def delete(self, stored: Message) -> None:
        key = (type(stored).__name__, meta_of(stored).id)
        self._save_for_undo(key)
        self._changed[key] = None

    def forget_unchanged(self, message: type[M], identifier: str) -> None:
        """Drops an `edit` that changed nothing, so that it does not fill the draft. The copy must not be used again."""
        key = (message.__name__, identifier)
        if (edited := self._changed.get(key)) is not None and edited == self.store.get(message, identifier):
            del self._changed[key]

    def changed(self, message: type[M]) -> dict[str, M | None]:
        """Returns the objects that the plan has edited, created or deleted (None) so far, by id."""
        name = message.__name__
        objects_by_id: dict[str, Any] = {key[1]: stored for key, stored in self._changed.items() if key[0] == name}
        return objects_by_id

    def tasks_of(self, service_id: str, slots: Iterable[int] | None = None) -> list[objects.Task]:
        """Returns the tasks of a service, or of these slots of it, with the draft's changes applied, in no order."""
        tasks: list[Any] = []
        for slot in (None,) if slots is None else slots:
            for entries in (self._stored_tasks(service_id, slot), self._created_tasks.get((service_id, slot), ())):
                tasks += starmap(self._changed.get, entries)
        return [task for task in tasks if task is not None]

    def tasks(self) -> Iterator[objects.Task]:
        """Yields all tasks of the cluster, with the draft's changes applied."""
        tasks = self.store.table(objects.Task).by_id() | self.changed(objects.Task)
        return (task for task in tasks.values() if task is not None)

    def volumes(self) -> Iterator[objects.Volume]:
        """Yields all volumes of the cluster, with the draft's changes applied."""
        for stored in self.store.table(objects.Volume):
            volume = self.get(objects.Volume, stored.meta.id)
            if volume is not None:
                yield volume
        for after in self._changed.values():
            if isinstance(after, objects.Volume) and self.store.get(objects.Volume, after.meta.id) is None:
                yield after

    def builder(self) -> TransactionBuilder:
        """Returns the transaction of everything that differs from the store, in the order of the changes."""
        builder = TransactionBuilder().needs(self._level)
        unfiltered_store = unfiltered(self.store)
        used_revision_ids = {stored.revision_id for stored in self._changed.values() if type(stored) is objects.Task}
        for (name, identifier), after in self._changed.items():
            if type(after) is objects.TaskRevision and identifier not in used_revision_ids:
                continue
            before = self.store.get(_MESSAGES[name], identifier)
            if before is None and unfiltered_store is not self.store and (after is None or meta_of(after).version):
                # The plan has read this object from the whole store, although the caller's view hides it.
                before = unfiltered_store.get(_MESSAGES[name], identifier)
            if after is None:
                if before is not None:
                    builder.delete(before)
            elif before is None:
                builder.create(after)
            elif before != after:
                builder.update(after)
        for stored in self._checked_objects:
            builder.check(stored)
        return builder

    def _save_for_undo(self, key: tuple[str, str]) -> None:
        if self._undo is not None and key not in self._undo:
            self._undo[key] = (self._changed[key], deepcopy(self._changed[key])) if key in self._changed else None

    def _roll_back(self) -> None:
        for key, before in (self._undo or {}).items():
            if before is None:
                self._changed.pop(key, None)
                continue
            self._changed[key], content = before
            if before[0] is not None and content is not None:  # in place: earlier steps may still hold the object
                before[0].CopyFrom(content)
        for entries in self._created_tasks.values():
            entries[:] = [entry for entry in entries if entry[0] in self._changed]

    def _require_committable(self) -> None:
        transaction = self.builder().build("", "", 0)
        count = len(transaction.operations)
        size_bytes = transaction.ByteSize()
        if count > OPERATIONS_MAX or size_bytes > RaftSettings.transaction_bytes_max:
            raise Rejected(f"its next step is too large to commit: {count} objects with {bytes_text(size_bytes)}")

    @property
    def size_bytes(self) -> int:
        """Returns the total size of the changed objects.

        The object that was touched last may still change, so the next call measures it again.
        """
        last_size_bytes = 0
        for key in self._unmeasured_keys:
            after = self._changed.get(key)
            differs = after is not None and self.store.get(type(after), key[1]) != after
            last_size_bytes = after.ByteSize() if after is not None and differs else 0
            self._bytes += last_size_bytes
        del self._unmeasured_keys[:-1]
        self._bytes -= last_size_bytes
        return self._bytes + last_size_bytes

    def _stored_tasks(self, service_id: str, slot: int | None) -> list[KeyAndTask]:
        entries = self._stored_task_cache.get((service_id, slot))
        if entries is None:
            table = self.store.table(objects.Task)
            if slot is None:
                keys = (("Task", task_id) for task_id in table.ids_by("service", service_id))
                entries = list(zip(keys, table.by("service", service_id), strict=True))
            else:
                entries = [(("Task", task.meta.id), task) for task in table.grouped(slot_of, (service_id, slot))]
            self._stored_task_cache[service_id, slot] = entries
        return entries


Plan = Callable[[Draft], T]


def preview(plan: Plan[object], store: Store, now_unix_ms: int, new_id: Callable[[], str] = str) -> TransactionBuilder:
    """Returns what a plan would change, without committing it."""
    plan(draft := Draft(store, now_unix_ms, new_id))
    return draft.builder()


def slot_of(task: objects.Task) -> tuple[tuple[str, int]]:
    """Returns a task's service id and slot, as a key for `Table.grouped`."""
    return ((task.service_id, task.slot),)
