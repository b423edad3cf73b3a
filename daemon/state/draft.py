"""Collects the changes of a plan, and shows the store with those changes laid over it.

A plan is a function `plan(draft, ...) -> value`. `Writer.commit` runs it and commits the draft.

Planners read and change through the draft, so that a later step of the same pass sees what an earlier one
decided; each object ends up in the transaction at most once, and only if it really differs.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from copy import deepcopy
from functools import cached_property
from itertools import chain, starmap
from typing import Any, TypeVar, TypeVarTuple

from google.protobuf.message import Message

from daemon.state.allocator import LeasePool
from daemon.state.disconnected import mass_return_unix_ms
from daemon.state.pools import Pools
from daemon.state.rehearsal import is_rehearsal
from daemon.state.tasks import order_unix_ms, resumable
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

CHANGES_MAX = 1_000  # objects that one pass changes; what is left is the next pass's
ATOMIC_BYTES_MAX = PLAN_BYTES_MAX * 3 // 2  # of changes that are made together or not at all
_MESSAGES = {kind.message.__name__: kind.message for kind in KINDS}


class Draft:
    """Holds a plan's changes; not thread-safe. `now_unix_ms` is the time of the whole pass, `new_id` makes ids."""

    def __init__(
        self, store: Store, now_unix_ms: int, new_id: Callable[[], str], boundary: FaultBoundary = NO_BOUNDARY
    ) -> None:
        self.boundary = boundary
        # While a step runs in `isolate`: what the plan had of each object that the step has touched, with a copy of it.
        self._undo: dict[tuple[str, str], tuple[Message | None, Message | None] | None] | None = None
        self.store = store
        self.now_unix_ms = now_unix_ms
        self.new_id = new_id
        self.wake_at_unix_ms: int | None = None
        self._changed: dict[tuple[str, str], Message | None] = {}
        self._stored: dict[tuple[str, int | None], list[KeyAndTask]] = {}  # tasks by service and slot; None: all slots
        self._created: dict[tuple[str, int | None], list[KeyAndTask]] = {}  # the same
        self._unmeasured: list[tuple[str, str]] = []
        self._bytes = 0
        self._newest_unix_ms: dict[str, int] = {}
        self._checked: list[Message] = []
        self._level = 1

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
        self._checked.clear()

    def require_feature_level(self, feature_level: int) -> None:
        """Makes the commit fail in a cluster below this feature level."""
        self._level = max(self._level, feature_level)

    def check(self, stored: Message) -> None:
        """Commits the plan only if this object is still as it was read."""
        self._checked.append(stored)

    @cached_property
    def pools(self) -> Pools:
        """Returns the space that all tenants' volumes have reserved. A plan that places a volume counts it here."""
        others = () if unfiltered(self.store) is self.store else unfiltered(self.store).table(objects.Volume)
        own = self.store.table(objects.Volume)
        granted = {
            tenant.meta.name: tenant.pools for tenant in unfiltered(self.store).table(objects.Tenant) if tenant.isolated
        }
        volumes = chain(self.volumes(), (volume for volume in others if volume.meta.id not in own))
        return Pools(volumes, granted, is_rehearsal(self.store))

    @cached_property
    def strictness(self) -> Strictness:
        return Strictness(self.store)

    @cached_property
    def resumable_tasks(self) -> dict[tuple[str, int, int], list[objects.Task]]:
        """Returns the stored resumable tasks by service id, slot and run, ignoring the draft's changes."""
        found: dict[tuple[str, int, int], list[objects.Task]] = {}
        for task in self.store.table(objects.Task).where(resumable):
            found.setdefault((task.service_id, task.slot, task.run), []).append(task)
        return found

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
        """Runs a step for one object. If it raises, or makes the plan too large to commit, its changes are undone, the
        object has a fault, and the result is None. Leases and room that the step took stay taken for this pass."""
        assert self._undo is None, "steps do not nest"
        self._undo, weighed = {}, (self._bytes, self._unmeasured.copy())

        def run() -> T | None:
            result = step(*arguments)
            if self._undo and (self.size_bytes > ATOMIC_BYTES_MAX or len(self._changed) > OPERATIONS_MAX):
                self._require_committable()
            return result

        def roll_back() -> None:
            self._roll_back()
            self._bytes, self._unmeasured = weighed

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
            laid_over: Any = self._changed[key]
            return None if laid_over is None else laid_over
        return self.store.get(message, identifier)

    def edit(self, stored: M) -> M:
        """Returns a copy of the object that the plan may change in place; the same copy each time."""
        key = (type(stored).__name__, meta_of(stored).id)
        self._remember(key)
        known: Any = self._changed.get(key)
        if known is None:
            known = type(stored)()
            known.CopyFrom(stored)
            self._changed[key] = known
            self._unmeasured.append(key)
        found: M = known
        return found

    def create(self, fresh: M) -> M:
        """Adds a new object; its id must be set. It may still be changed in place."""
        key = (type(fresh).__name__, meta_of(fresh).id)
        self._remember(key)
        self._changed[key] = fresh
        self._unmeasured.append(key)
        if isinstance(fresh, objects.Task):
            for slot in (fresh.slot, None):
                self._created.setdefault((fresh.service_id, slot), []).append((key, fresh))
        return fresh

    def update(self, changed: Message) -> None:
        """Replaces an object with a changed copy of it."""
        key = (type(changed).__name__, meta_of(changed).id)
        self._remember(key)
        self._changed[key] = changed
        self._unmeasured.append(key)

    def delete(self, stored: Message) -> None:
        key = (type(stored).__name__, meta_of(stored).id)
        self._remember(key)
        self._changed[key] = None

    def forget_unchanged(self, message: type[M], identifier: str) -> None:
        """Drops an `edit` that changed nothing, so that it does not fill the draft. Nobody may still hold the copy."""
        key = (message.__name__, identifier)
        if (edited := self._changed.get(key)) is not None and edited == self.store.get(message, identifier):
            del self._changed[key]

    def changed(self, message: type[M]) -> dict[str, M | None]:
        """Returns the objects that the plan has edited, created or deleted (None) so far, by id."""
        name = message.__name__
        found: dict[str, Any] = {key[1]: stored for key, stored in self._changed.items() if key[0] == name}
        return found

    def tasks_of(self, service_id: str, slots: Iterable[int] | None = None) -> list[objects.Task]:
        """Returns the tasks of a service, or of these slots of it, with the draft's changes applied, in no order."""
        found: list[Any] = []
        for slot in (None,) if slots is None else slots:
            for row in (self._stored_tasks(service_id, slot), self._created.get((service_id, slot), ())):
                found += starmap(self._changed.get, row)
        return [task for task in found if task is not None]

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
        everything = unfiltered(self.store)
        referred = {stored.revision_id for stored in self._changed.values() if type(stored) is objects.Task}
        for (name, identifier), after in self._changed.items():
            if type(after) is objects.TaskRevision and identifier not in referred:
                continue
            before = self.store.get(_MESSAGES[name], identifier)
            if before is None and everything is not self.store and (after is None or meta_of(after).version):
                before = everything.get(_MESSAGES[name], identifier)  # the plan has read it past the caller's view
            if after is None:
                if before is not None:
                    builder.delete(before)
            elif before is None:
                builder.create(after)
            elif before != after:
                builder.update(after)
        for stored in self._checked:
            builder.check(stored)
        return builder

    def _remember(self, key: tuple[str, str]) -> None:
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
        for row in self._created.values():
            row[:] = [edit for edit in row if edit[0] in self._changed]

    def _require_committable(self) -> None:
        transaction = self.builder().build("", "", 0)
        count = len(transaction.operations)
        size_bytes = transaction.ByteSize()
        if count > OPERATIONS_MAX or size_bytes > RaftSettings.transaction_bytes_max:
            raise Rejected(f"its next step is too large to commit: {count} objects with {bytes_text(size_bytes)}")

    @property
    def size_bytes(self) -> int:
        """Adds up the objects that differ from the store. The newest may still change, so it is weighed again later."""
        newest = 0
        for key in self._unmeasured:
            after = self._changed.get(key)
            differs = after is not None and self.store.get(type(after), key[1]) != after
            newest = after.ByteSize() if after is not None and differs else 0
            self._bytes += newest
        del self._unmeasured[:-1]
        self._bytes -= newest
        return self._bytes + newest

    def _stored_tasks(self, service_id: str, slot: int | None) -> list[KeyAndTask]:
        row = self._stored.get((service_id, slot))
        if row is None:
            table = self.store.table(objects.Task)
            if slot is None:
                keys = (("Task", task_id) for task_id in table.ids_by("service", service_id))
                row = list(zip(keys, table.by("service", service_id), strict=True))
            else:
                row = [(("Task", task.meta.id), task) for task in table.grouped(slot_of, (service_id, slot))]
            self._stored[service_id, slot] = row
        return row


Plan = Callable[[Draft], T]


def preview(plan: Plan[object], store: Store, now_unix_ms: int, new_id: Callable[[], str] = str) -> TransactionBuilder:
    """Returns what a plan would change, without committing it."""
    plan(draft := Draft(store, now_unix_ms, new_id))
    return draft.builder()


def slot_of(task: objects.Task) -> tuple[tuple[str, int]]:
    """Returns a task's service id and slot, as a key for `Table.grouped`."""
    return ((task.service_id, task.slot),)
