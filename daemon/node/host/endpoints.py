"""Holds the endpoints that the leader has sent to this host, and derives which of them it sends traffic to.

An "endpoint" is the address and readiness of one task, for load balancing. A `suspended` endpoint gets no new
connections but keeps its open ones.
"""

from __future__ import annotations

from collections.abc import Callable

from proto.host_pb2 import HostItem
from proto.objects_pb2 import Endpoint


class Endpoints:
    """Selects the endpoints that this host sends traffic to.

    Other hosts avoid the tasks of an unreachable host, and that host uses only its own. A service that would be left
    without a task keeps all its ready tasks: a call that may fail is better than one that is certain to fail.
    """

    def __init__(self) -> None:
        self.received: dict[str, HostItem] = {}  # by key, as the leader sent them
        self.effective: dict[str, HostItem] = {}  # the same, with the readiness that holds on this host
        self.is_ready: Callable[[Endpoint], bool] | None = None  # overrides the leader's readiness
        self._keys_by_service: dict[str, set[str]] = {}  # by service id
        self._unreachable: set[str] = set()  # the keys of the endpoints on unreachable hosts
        self._stale_service_ids: set[str] = set()  # ids of the services to derive again
        self._preferred: set[str] = set()  # the keys of this host's endpoints, while it is unreachable

    def put(self, item: HostItem) -> None:
        self._forget(item.key)
        self.received[item.key] = self.effective[item.key] = item
        self._keys_by_service.setdefault(item.endpoint.service_id, set()).add(item.key)
        if item.endpoint.unreachable:
            self._unreachable.add(item.key)
        if self._unreachable:
            self._stale_service_ids.add(item.endpoint.service_id)

    def remove(self, key: str) -> None:
        self._forget(key)
        self.received.pop(key, None)
        self.effective.pop(key, None)

    def override(self, is_ready: Callable[[Endpoint], bool] | None) -> None:
        if self.is_ready is not None:
            self._stale_service_ids.update(self._keys_by_service)
        self.is_ready = is_ready

    def derive(self, local_keys: set[str]) -> set[str]:
        """Updates `effective`, and returns the keys that changed. `local_keys` are those of this host's tasks."""
        preferred = local_keys if any(map(self._is_reported_ready, local_keys & self._unreachable)) else set()
        derive_all = self.is_ready is not None or bool(preferred) != bool(self._preferred)
        self._stale_service_ids.update(
            self.received[key].endpoint.service_id for key in preferred ^ self._preferred if key in self.received
        )
        service_ids = self._keys_by_service if derive_all else self._stale_service_ids
        self._stale_service_ids = set()
        self._preferred = preferred
        return {key for service_id in service_ids for key in self._derive_service(service_id)}

    def _derive_service(self, service_id: str) -> list[str]:
        keys = self._keys_by_service.get(service_id, set())
        ready_keys = set(filter(self._is_reported_ready, keys))
        usable = (ready_keys & self._preferred if self._preferred else ready_keys - self._unreachable) or ready_keys
        changed = [key for key in keys if self.effective[key].endpoint.ready != (key in usable)]
        for key in changed:
            self.effective[key] = HostItem(key=key, endpoint=self.received[key].endpoint)
            self.effective[key].endpoint.ready = key in usable
            self.effective[key].endpoint.suspended &= key not in usable
        return changed

    def _is_reported_ready(self, key: str) -> bool:
        endpoint = self.received[key].endpoint
        return endpoint.ready if self.is_ready is None else self.is_ready(endpoint)

    def _forget(self, key: str) -> None:
        if (item := self.received.get(key)) is None:
            return
        service_id = item.endpoint.service_id
        if self._unreachable:
            self._stale_service_ids.add(service_id)
        self._unreachable.discard(key)
        self._keys_by_service[service_id].remove(key)
        if not self._keys_by_service[service_id]:
            del self._keys_by_service[service_id]
