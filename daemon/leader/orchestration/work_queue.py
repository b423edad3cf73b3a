"""Tracks what the orchestrator must plan: objects affected by changes, and timers. Pure, except for its own state.

The services that are due at one moment form a round. A large round is planned in slices, and the last slice places
the pending tasks, so that those of all services compete. A round that takes too long ends early; the next one
continues.

A *pass* plans one slice and ends in one commit. A *scope* names the objects to plan. A slot is *steady* if it needs no
planning until its own tasks, their hosts or its service change. A service is *dependent* if a change to another service
of its app, or to any host, may give it work. A fault boundary catches and records an error in the planning of one
object, so that the other objects are still planned.
"""

from __future__ import annotations

import heapq
from collections import deque
from collections.abc import Iterable, Iterator
from typing import Any, TypeVar

from google.protobuf.message import Message

from daemon.leader.orchestration.plan import PassResult, plan
from daemon.leader.orchestration.scope import AppName, Scope
from daemon.leader.orchestration.services.secrets import files_of, files_of_release, versions_of
from daemon.leader.orchestration.services.steady_state import PendingWork, has_separate_slots
from daemon.state.draft import Draft
from daemon.state.tasks.services import is_global
from proto.objects_pb2 import App, Image, Network, Node, Service, Task, TaskFile, Tenant, Volume
from proto.process.fault_boundary import NO_BOUNDARY, RoundFaultBoundary
from proto.releases_pb2 import Release
from raft.derived import Changed
from raft.store import Store, Table

M = TypeVar("M", bound=Message)

KINDS = (Task, Service, Node, Volume, Image, Tenant, App, Network, TaskFile, Release)
SLICE_WEIGHT_MAX = 600  # the work in one slice of a round; the unit is about the work for one task
SERVICE_WEIGHT = 5  # the weight of a service, without its tasks
SLOT_WEIGHT = 3
ROUND_MS_MAX = 2_000

_STEADY = PendingWork(frozenset())


class WorkQueue:
    """Queues one term's work; the first round covers everything. Call `plan`, then `committed` after the commit."""

    def __init__(
        self, store: Store, slice_weight_max: float = SLICE_WEIGHT_MAX, boundary: RoundFaultBoundary = NO_BOUNDARY
    ) -> None:
        self.store = store
        self.boundary = boundary
        self._slice_weight_max = slice_weight_max
        self._table_watchers: dict[type[Message], tuple[Table[Any], Changed[Any]]] = {}
        self._now_unix_ms = 0
        self._jumped_unix_ms = 0
        self._due_scope = Scope()
        self._round: deque[str] = deque()  # the services of `_due_scope` that this round has yet to plan
        self._round_unix_ms = 0
        self._uncommitted_scope: Scope | None = None  # the scope of a plan that is not known to be committed
        self._blocked_scope = Scope()
        self._pending_work: dict[str, PendingWork] = {}  # of services with a timer, or slots that are not steady
        self._dependent_by_app: dict[AppName, set[str]] = {}
        self._apps: dict[str, AppName] = {}  # the app of each service in `_dependent_by_app`
        self._timers: list[tuple[int, str]] = []  # a heap; an entry counts only if `_pending_work` has the same time
        self._last_wake_at_unix_ms: int | None = None

    @property
    def in_round(self) -> bool:
        """Returns whether services are known to be due, so that the next pass should follow at once."""
        return bool(self._due_scope.services)

    @property
    def wake_at_unix_ms(self) -> int | None:
        while self._timers and self.pending_work_of(self._timers[0][1]).wake_at_unix_ms != self._timers[0][0]:
            heapq.heappop(self._timers)
        wake_times = (self._timers[0][0] if self._timers else None, self._last_wake_at_unix_ms)
        return min((wake_unix_ms for wake_unix_ms in wake_times if wake_unix_ms is not None), default=None)

    def pending_work_of(self, service_id: str) -> PendingWork:
        return self._pending_work.get(service_id, _STEADY)

    def due(self, now_unix_ms: int) -> Scope:
        """Returns everything that coming passes are known to cover. Do not modify the result."""
        self._collect(now_unix_ms)
        combined = Scope()
        for scope in (self._due_scope, self._blocked_scope, Scope.of(self.store, self.boundary.faults)):
            combined.add(scope)
        return combined

    def add(self, scope: Scope) -> None:
        """Adds the scope to the next round."""
        self._due_scope.add(scope)

    def plan(self, draft: Draft) -> PassResult:
        """Plans the next pass."""
        now_unix_ms = draft.now_unix_ms
        self._collect(now_unix_ms)
        due_scope = self._due_scope
        if draft.jumped_unix_ms != self._jumped_unix_ms:  # the timers of all rollouts start again
            self._jumped_unix_ms = draft.jumped_unix_ms
            due_scope.add(Scope.everything(self.store))
        if not self._round:
            self._round.extend(sorted(due_scope.services, key=self._urgency))
            self._round_unix_ms = now_unix_ms
        self._uncommitted_scope = scope = Scope(nodes=due_scope.nodes)
        due_scope.nodes = set()
        weight = 0
        while self._round and weight < self._slice_weight_max:
            service_id = self._round.popleft()
            if service_id in due_scope.services:
                scope.add_service(service_id, due_scope.services.pop(service_id))
                scope.add_service(service_id, self.pending_work_of(service_id).slots)
                weight += weight_of(self.store, service_id, scope.services[service_id])
        if not 0 <= now_unix_ms - self._round_unix_ms < ROUND_MS_MAX:
            self._round.clear()
        scope.last = not self._round
        if scope.last:
            scope.add(Scope(volumes=due_scope.volumes, apps=due_scope.apps, files=due_scope.files))
            scope.add(self._blocked_scope)
            scope.add(Scope.of(self.store, self.boundary.faults))  # every round tries them again
            self._due_scope = Scope(due_scope.services)
        return plan(draft, scope, self.boundary)

    def committed(self, result: PassResult) -> None:
        """Records that the changes of the last `plan` were committed."""
        scope = self._uncommitted_scope
        self._uncommitted_scope = None
        assert scope is not None
        for service_id, pending_work in result.planned.items():
            del scope.services[service_id]
            self._record_pending_work(service_id, pending_work)
        if result.more:
            self._put_back(scope)
        elif scope.last:
            self._blocked_scope = result.waiting
            self._last_wake_at_unix_ms = result.last_wake_at_unix_ms
            self.boundary.end_round()

    def _urgency(self, service_id: str) -> tuple[int, bool]:
        """Returns a sort key: by priority, then single slots whose tasks changed before whole services."""
        service = self.store.get(Service, service_id)
        return -service.spec.precedence.priority if service else 0, self._due_scope.services[service_id] is None

    def _put_back(self, scope: Scope) -> None:
        self._due_scope.add(scope)
        self._round.extendleft(reversed(scope.services))

    def _record_pending_work(self, service_id: str, pending_work: PendingWork) -> None:
        before = self._pending_work.pop(service_id, _STEADY)
        if pending_work != _STEADY:
            self._pending_work[service_id] = pending_work
        if pending_work.wake_at_unix_ms is not None and pending_work.wake_at_unix_ms != before.wake_at_unix_ms:
            heapq.heappush(self._timers, (pending_work.wake_at_unix_ms, service_id))
            if len(self._timers) > 2 * len(self._pending_work) + 100:
                wake_times = ((result.wake_at_unix_ms, key) for key, result in self._pending_work.items())
                self._timers = sorted((at, key) for at, key in wake_times if at is not None)
        if (app := self._apps.pop(service_id, None)) is not None:
            self._dependent_by_app[app].remove(service_id)
            if not self._dependent_by_app[app]:
                del self._dependent_by_app[app]
        if pending_work.depends_on_others and (service := self.store.get(Service, service_id)) is not None:
            app = self._apps[service_id] = (service.meta.tenant, service.app)
            self._dependent_by_app.setdefault(app, set()).add(service_id)

    # Mapping store changes to the objects that must be planned.

    def _collect(self, now_unix_ms: int) -> None:
        if self._uncommitted_scope is not None:
            self._put_back(self._uncommitted_scope)
            self._uncommitted_scope = None
        clock_went_back = now_unix_ms < self._now_unix_ms
        self._now_unix_ms = now_unix_ms
        if clock_went_back or not all(map(self._is_watching, KINDS)):
            self._table_watchers = {kind: (self.store.table(kind), self.store.table(kind).follow()) for kind in KINDS}
            self._due_scope.add(Scope.everything(self.store))
            self._wake(self._pending_work)
            return
        apps = {*self._queue_expired_timers(now_unix_ms), *self._queue_task_changes(), *self._queue_service_changes()}
        self._queue_app_object_changes()
        cluster_wide_changes = [
            self._queue_node_changes(),
            self._queue_tenant_changes(),
            bool(self._table_watchers[Image][1].take()),
        ]
        for app in self._dependent_by_app if any(cluster_wide_changes) else apps:
            self._wake(self._dependent_by_app.get(app, ()))

    def _is_watching(self, kind: type[Message]) -> bool:
        entry = self._table_watchers.get(kind)
        return entry is not None and entry[0] is self.store.table(kind) and not entry[1].lost

    def _changes(self, kind: type[M]) -> Iterator[tuple[M | None, M | None]]:
        table, changed = self._table_watchers[kind]
        return ((before, table.get(identifier)) for identifier, before in changed.take().items())

    def _versions(self, kind: type[M]) -> Iterator[M]:
        """Yields the old and the new version of each changed object."""
        return (version for pair in self._changes(kind) for version in pair if version is not None)

    def _wake(self, service_ids: Iterable[str]) -> None:
        for service_id in service_ids:
            self._due_scope.add_service(service_id, ())  # a pass adds the slots that are not steady

    def _queue_expired_timers(self, now_unix_ms: int) -> Iterator[AppName]:
        while self._timers and self._timers[0][0] <= now_unix_ms:
            at_unix_ms, service_id = heapq.heappop(self._timers)
            if (pending_work := self.pending_work_of(service_id)).wake_at_unix_ms == at_unix_ms:
                self._pending_work[service_id] = PendingWork(pending_work.slots)
                self._wake([service_id])
                if (service := self.store.get(Service, service_id)) is not None:
                    yield service.meta.tenant, service.app

    def _queue_task_changes(self) -> Iterator[AppName]:
        for task in self._versions(Task):
            self._due_scope.add_service(task.service_id, (task.slot,))
            yield task.meta.tenant, task.app

    def _queue_service_changes(self) -> Iterator[AppName]:
        has_files = len(self.store.table(TaskFile))
        for service in self._versions(Service):
            self._due_scope.add_service(service.meta.id, None)
            self._due_scope.apps.add(app := (service.meta.tenant, service.app))
            self._due_scope.files.update(files_of(service) if has_files else ())
            yield app

    def _queue_app_object_changes(self) -> None:
        due_scope = self._due_scope
        store = self.store
        due_scope.apps.update((app.meta.tenant, app.meta.name) for app in self._versions(App))
        due_scope.apps.update((network.meta.tenant, network.app) for network in self._versions(Network))
        for file in self._versions(TaskFile):
            due_scope.files.update(
                version.meta.id for version in versions_of(store, file.meta.tenant, file.kind, file.meta.name)
            )
        has_files = len(store.table(TaskFile))
        for release in self._versions(Release):
            due_scope.files.update(files_of_release(release) if has_files else ())
        for volume in self._versions(Volume):
            due_scope.volumes.add(volume.meta.id)
            self._wake(task.service_id for task in store.table(Task).grouped(_host_of_lost_task, volume.node_id))

    def _queue_node_changes(self) -> bool:
        due_scope = self._due_scope
        store = self.store
        ordinals = dict.fromkeys((node.network.ordinal, node.meta.id) for node in self._versions(Node))
        for _, node_id in ordinals:
            due_scope.nodes.add(node_id)
            due_scope.volumes.update(volume.meta.id for volume in store.table(Volume).grouped(_hosts_of, node_id))
            for task in store.table(Task).by("node", node_id):
                due_scope.add_service(task.service_id, (task.slot,))
        if ordinals:
            for service in store.table(Service).where(_follows_hosts):
                due_scope.add_service(service.meta.id, (ordinal for ordinal, _ in ordinals))
        return bool(ordinals)

    def _queue_tenant_changes(self) -> bool:
        changes = list(self._changes(Tenant))
        if any(_host_pool(before) != _host_pool(after) for before, after in changes):
            self._due_scope.add(Scope.everything(self.store))
        return bool(changes)


def weight_of(store: Store, service_id: str, slots: set[int] | None) -> int:
    """Returns the estimated cost of planning a service, or these slots of it."""
    if slots is not None and has_separate_slots(store.get(Service, service_id)):
        return SERVICE_WEIGHT + SLOT_WEIGHT * len(slots)
    return SERVICE_WEIGHT + len(store.table(Task).ids_by("service", service_id))


def _follows_hosts(service: Service) -> bool:
    return is_global(service.spec)


def _host_of_lost_task(task: Task) -> tuple[str, ...]:
    return (task.node_id,) if task.HasField("absence") else ()


def _hosts_of(volume: Volume) -> list[str]:
    return [volume.node_id, *(copy.node_id for copy in volume.copies)]


def _host_pool(tenant: Tenant | None) -> tuple[object, ...]:
    return (tenant.exclusive_hosts, *tenant.host_constraints) if tenant and tenant.host_constraints else ()
