"""Indexes the names that Docker, Compose and Swarm give services and tasks in a network, across apps. Pure."""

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
    slot: str = ""  # the task of this slot
    task_id: str = ""  # this task


class DockerNames:
    """Indexes names per service. Names with a slot are parsed instead of stored, since each task has several."""

    def __init__(self) -> None:
        self._named: dict[str, list[NameTarget]] = defaultdict(list)
        self._before_slot: dict[str, list[NameTarget]] = defaultdict(list)
        self._by_short_id: dict[str, Endpoint] = {}
        self._learned: dict[str, tuple[list[str], list[str], list[str]]] = {}  # by service id: keys of these three

    def __contains__(self, name: str) -> bool:
        return name in self._named

    def find(self, name: str, networks: frozenset[str]) -> list[NameTarget]:
        """Returns what a lower-case name stands for in any of these networks."""
        found = (*self._named.get(name, ()), *self._of_slot(name), *self._of_task(name))
        return sorted(
            (named for named in found if not networks.isdisjoint(named.networks)), key=lambda named: named.service_id
        )

    def _of_slot(self, name: str) -> list[NameTarget]:
        """Resolves APP-SERVICE-SLOT, and Compose 1's APP_SERVICE_SLOT."""
        head = name.rstrip(string.digits)
        return [named._replace(slot=name[len(head) :]) for named in self._before_slot.get(head, ()) if head != name]

    def _of_task(self, name: str) -> list[NameTarget]:
        """Resolves a short id or APP_SERVICE.SLOT.TASKID. In a global service, SLOT is the node id."""
        head, _, task_id = name.rpartition(".")
        task = self._by_short_id.get(task_id[:SHORT_ID_CHARACTERS])
        if task is None:
            return []
        service, _, slot = head.rpartition(".")
        is_complete = (
            task_id == task.task_id
            and slot in (task.task_name.rpartition(".")[2], task.node_id)
            and any(named.service_id == task.service_id for named in self._before_slot.get(f"{service}_", ()))
        )
        return [_task(task)] if is_complete or name == task.task_id[:SHORT_ID_CHARACTERS] else []

    def learn(self, frontend: Frontend, endpoints: Collection[Endpoint]) -> None:
        app = frontend.app.lower()
        service = frontend.service.lower()
        whole = NameTarget(frontend.service_id, frozenset(frontend.networks))
        names = [(service, whole), (f"{app}_{service}", whole)]
        names += [(alias, whole._replace(networks=frozenset({network}))) for network, alias in frontend.aliases]
        names += [(endpoint.hostname, _task(endpoint)) for endpoint in endpoints if endpoint.hostname]
        names = [(name.rstrip(".").lower(), named) for name, named in names]
        heads = [f"{app}-{service}-", f"{app}_{service}_"]
        tasks = {endpoint.task_id[:SHORT_ID_CHARACTERS]: endpoint for endpoint in endpoints}
        for name, named in names:
            self._named[name].append(named)
        for head in heads:
            self._before_slot[head].append(whole)
        self._by_short_id.update(tasks)
        self._learned[frontend.service_id] = (list({name for name, _ in names}), heads, list(tasks))

    def forget(self, service_id: str) -> None:
        names, heads, short_ids = self._learned.pop(service_id, ([], [], []))
        for index, keys in ((self._named, names), (self._before_slot, heads)):
            for key in keys:
                index[key] = [named for named in index[key] if named.service_id != service_id]
                if not index[key]:
                    del index[key]
        for short_id in short_ids:
            self._by_short_id.pop(short_id, None)


def _task(endpoint: Endpoint) -> NameTarget:
    return NameTarget(endpoint.service_id, frozenset(endpoint.networks), task_id=endpoint.task_id)
