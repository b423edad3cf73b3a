"""Defines which objects one run of the orchestrator plans. Pure."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field

from proto import objects_pb2 as objects
from raft.store import Store

AppName = tuple[str, str]  # tenant, app


@dataclass
class Scope:
    """Holds the ids of the objects to plan, which may no longer exist."""

    services: dict[str, set[int] | None] = field(default_factory=dict)  # the slots to plan; None means all
    nodes: set[str] = field(default_factory=set)  # nodes for which to work out which tenants may use them
    volumes: set[str] = field(default_factory=set)
    apps: set[AppName] = field(default_factory=set)  # apps that may be empty, or have unused networks
    files: set[str] = field(default_factory=set)  # secrets and configs that may be unused
    last: bool = True  # also run the final steps, which follow all services: drains, placement, floating addresses

    @classmethod
    def everything(cls, store: Store) -> Scope:
        services = (*store.table(objects.Service).by_id(), *store.table(objects.Task).index_keys("service"))
        apps = {(app.meta.tenant, app.meta.name) for app in store.table(objects.App)}
        return cls(
            dict.fromkeys(map(str, services)),
            set(store.table(objects.Node).by_id()),
            set(store.table(objects.Volume).by_id()),
            apps.union(store.table(objects.Network).index_keys("app")),  # type: ignore[arg-type]
            set(store.table(objects.TaskFile).by_id()),
        )

    @classmethod
    def of(cls, store: Store, ids: Iterable[str]) -> Scope:
        """Covers the objects with these ids, whatever their kinds. An unknown id may be that of a removed service."""
        scope = cls()
        for identifier in ids:
            if (app := store.get(objects.App, identifier)) is not None:
                scope.apps.add((app.meta.tenant, app.meta.name))
            elif identifier in store.table(objects.Volume):
                scope.volumes.add(identifier)
            elif identifier in store.table(objects.TaskFile):
                scope.files.add(identifier)
            elif identifier in store.table(objects.Tenant):
                scope.nodes.update(store.table(objects.Node).by_id())
            else:
                scope.add_service(identifier, None)
        return scope

    def __bool__(self) -> bool:
        return bool(self.services or self.nodes or self.volumes or self.apps or self.files)

    def add_service(self, service_id: str, slots: Iterable[int] | None) -> None:
        if slots is None:
            self.services[service_id] = None
        elif (planned_slots := self.services.setdefault(service_id, set())) is not None:
            planned_slots.update(slots)

    def add(self, other: Scope) -> None:
        for service_id, slots in other.services.items():
            self.add_service(service_id, slots)
        self.nodes |= other.nodes
        self.volumes |= other.volumes
        self.apps |= other.apps
        self.files |= other.files
