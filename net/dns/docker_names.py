"""Indexes the DNS names that Docker, Compose and Swarm give services and tasks in a network, across apps. Pure."""

from __future__ import annotations

import string
from collections import defaultdict
from collections.abc import Collection
from typing import NamedTuple

from net.model import Endpoint, Frontend

SHORT_ID_CHARACTERS = 12  # a container's default host name


class NameTarget(NamedTuple):
    """Identifies a service or some of its tasks, visible to members of `networks`."""

    service_id: str
    networks: frozenset[str]
    slot: str = ""  # if set, only the task in this slot
    task_id: str = ""  # if set, only this task


class DockerNames:
    """Indexes names per service.

    Names that contain a slot number are parsed instead of stored, since each task has several of them.
    """

    def __init__(self) -> None:
        self._by_name: dict[str, list[NameTarget]] = defaultdict(list)
        self._by_slot_prefix: dict[str, list[NameTarget]] = defaultdict(list)
        self._by_short_id: dict[str, Endpoint] = {}
        # Service id -> its keys in the three indexes above.
        self._keys_by_service: dict[str, tuple[list[str], list[str], list[str]]] = {}

    def __contains__(self, name: str) -> bool:
        return name in self._by_name

    def find(self, name: str, networks: frozenset[str]) -> list[NameTarget]:
        """Returns the targets of a lower-case name that are visible in any of these networks."""
        targets = (*self._by_name.get(name, ()), *self._find_by_slot(name), *self._find_by_task(name))
        return sorted(
            (target for target in targets if not networks.isdisjoint(target.networks)),
            key=lambda target: target.service_id,
        )

    def _find_by_slot(self, name: str) -> list[NameTarget]:
        """Resolves APP-SERVICE-SLOT, and Compose 1's APP_SERVICE_SLOT."""
        prefix = name.rstrip(string.digits)
        return [
            target._replace(slot=name[len(prefix) :])
            for target in self._by_slot_prefix.get(prefix, ())
            if prefix != name
        ]

    def _find_by_task(self, name: str) -> list[NameTarget]:
        """Resolves a short id or APP_SERVICE.SLOT.TASKID. In a global service, SLOT is the node id."""
        prefix, _, task_id = name.rpartition(".")
        task = self._by_short_id.get(task_id[:SHORT_ID_CHARACTERS])
        if task is None:
            return []
        service, _, slot = prefix.rpartition(".")
        is_complete = (
            task_id == task.task_id
            and slot in (task.task_name.rpartition(".")[2], task.node_id)
            and any(target.service_id == task.service_id for target in self._by_slot_prefix.get(f"{service}_", ()))
        )
        return [_task_target(task)] if is_complete or name == task.task_id[:SHORT_ID_CHARACTERS] else []

    def learn(self, frontend: Frontend, endpoints: Collection[Endpoint]) -> None:
        """Indexes the names of a service (`frontend`) and of its tasks (`endpoints`)."""
        app = frontend.app.lower()
        service = frontend.service.lower()
        service_target = NameTarget(frontend.service_id, frozenset(frontend.networks))
        names = [(service, service_target), (f"{app}_{service}", service_target)]
        names += [
            (alias, service_target._replace(networks=frozenset({network}))) for network, alias in frontend.aliases
        ]
        names += [(endpoint.hostname, _task_target(endpoint)) for endpoint in endpoints if endpoint.hostname]
        names = [(name.rstrip(".").lower(), target) for name, target in names]
        prefixes = [f"{app}-{service}-", f"{app}_{service}_"]
        tasks = {endpoint.task_id[:SHORT_ID_CHARACTERS]: endpoint for endpoint in endpoints}
        for name, target in names:
            self._by_name[name].append(target)
        for prefix in prefixes:
            self._by_slot_prefix[prefix].append(service_target)
        self._by_short_id.update(tasks)
        self._keys_by_service[frontend.service_id] = (list({name for name, _ in names}), prefixes, list(tasks))

    def forget(self, service_id: str) -> None:
        names, prefixes, short_ids = self._keys_by_service.pop(service_id, ([], [], []))
        for index, keys in ((self._by_name, names), (self._by_slot_prefix, prefixes)):
            for key in keys:
                index[key] = [target for target in index[key] if target.service_id != service_id]
                if not index[key]:
                    del index[key]
        for short_id in short_ids:
            self._by_short_id.pop(short_id, None)


def _task_target(endpoint: Endpoint) -> NameTarget:
    return NameTarget(endpoint.service_id, frozenset(endpoint.networks), task_id=endpoint.task_id)
