"""The names by which Docker, Compose and Swarm know services and tasks within a network, whatever their app; pure."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator
from typing import NamedTuple

from net.model import Endpoint, Frontend

SHORT_ID_CHARACTERS = 12  # a container's default host name


class Named(NamedTuple):
    """A service or some of its tasks, for members of `networks`."""

    service_id: str
    networks: frozenset[str]
    slot: str = ""  # the task of this slot
    task_id: str = ""  # this task


class DockerNames:
    """Follows the services one by one."""

    def __init__(self) -> None:
        self._named: dict[str, set[Named]] = defaultdict(set)
        self._of_service: dict[str, list[tuple[str, Named]]] = {}

    def __contains__(self, name: str) -> bool:
        return name in self._named

    def find(self, name: str, networks: frozenset[str]) -> list[Named]:
        """What a lower-case name stands for in any of these networks."""
        found = (each for each in self._named.get(name, ()) if not networks.isdisjoint(each.networks))
        return sorted(found, key=lambda each: (each.service_id, each.slot, each.task_id))

    def learn(self, frontend: Frontend, endpoints: Iterable[Endpoint]) -> None:
        names = [(name.rstrip(".").lower(), named) for name, named in _names(frontend, endpoints)]
        self._of_service[frontend.service_id] = names
        for name, named in names:
            self._named[name].add(named)

    def forget(self, service_id: str) -> None:
        for name, named in self._of_service.pop(service_id, ()):
            self._named[name].discard(named)
            if not self._named[name]:
                del self._named[name]


def _names(frontend: Frontend, endpoints: Iterable[Endpoint]) -> Iterator[tuple[str, Named]]:
    app, service = frontend.app, frontend.service
    whole = Named(frontend.service_id, frozenset(frontend.networks))
    yield service, whole
    yield f"{app}_{service}", whole
    for network_id, alias in frontend.aliases:
        yield alias, whole._replace(networks=frozenset({network_id}))
    for endpoint in endpoints:
        slot, task_id = endpoint.task_name.rpartition(".")[2], endpoint.task_id
        of_slot = Named(whole.service_id, whole.networks, slot=slot)
        yield f"{app}-{service}-{slot}", of_slot
        yield f"{app}_{service}_{slot}", of_slot  # Compose 1
        task = Named(whole.service_id, whole.networks, task_id=task_id)
        yield f"{app}_{service}.{slot}.{task_id}", task
        yield f"{app}_{service}.{endpoint.node_id}.{task_id}", task  # Swarm's name of a global service's task
        yield task_id[:SHORT_ID_CHARACTERS], task
        if endpoint.hostname:
            yield endpoint.hostname, task
