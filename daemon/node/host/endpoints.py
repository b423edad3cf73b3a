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

    If the overlay network does not reach a host, other hosts avoid its tasks, and it uses only its own tasks. If that
    would leave a service without endpoints, all its ready tasks are used: a call that may fail is better than one that
    is certain to fail.
    """

    def __init__(self) -> None:
        self.received: dict[str, HostItem] = {}  # by key, as the leader sent them
        self.effective: dict[str, HostItem] = {}  # the same endpoints, with the readiness that this host uses
        self.is_ready: Callable[[Endpoint], bool] | None = None  # overrides the leader's readiness
        self._keys_by_service: dict[str, set[str]] = {}  # by service id
        self._unreachable_keys: set[str] = set()  # the keys of the endpoints on unreachable hosts
        self._stale_service_ids: set[str] = set()  # ids of the services to derive again
        self._preferred_keys: set[str] = set()  # the keys of this host's endpoints, while it is unreachable

    def put(self, item: HostItem) -> None:
        self._forget(item.key)
        self.received[item.key] = self.effective[item.key] = item
        self._keys_by_service.setdefault(item.endpoint.service_id, set()).add(item.key)
        if item.endpoint.unreachable:
            self._unreachable_keys.add(item.key)
        if self._unreachable_keys:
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
        preferred_keys = local_keys if any(map(self._is_reported_ready, local_keys & self._unreachable_keys)) else set()
        derive_all = self.is_ready is not None or bool(preferred_keys) != bool(self._preferred_keys)
        self._stale_service_ids.update(
            self.received[key].endpoint.service_id
            for key in preferred_keys ^ self._preferred_keys
            if key in self.received
        )
        service_ids = self._keys_by_service if derive_all else self._stale_service_ids
        self._stale_service_ids = set()
        self._preferred_keys = preferred_keys
        return {key for service_id in service_ids for key in self._derive_service(service_id)}

    def _derive_service(self, service_id: str) -> list[str]:
        keys = self._keys_by_service.get(service_id, set())
        ready_keys = set(filter(self._is_reported_ready, keys))
        usable_keys = (
            ready_keys & self._preferred_keys if self._preferred_keys else ready_keys - self._unreachable_keys
        ) or ready_keys
        changed_keys = [key for key in keys if self.effective[key].endpoint.ready != (key in usable_keys)]
        for key in changed_keys:
            self.effective[key] = HostItem(key=key, endpoint=self.received[key].endpoint)
            self.effective[key].endpoint.ready = key in usable_keys
            self.effective[key].endpoint.suspended &= key not in usable_keys
        return changed_keys

    def _is_reported_ready(self, key: str) -> bool:
        endpoint = self.received[key].endpoint
        return endpoint.ready if self.is_ready is None else self.is_ready(endpoint)

    def _forget(self, key: str) -> None:
        if (item := self.received.get(key)) is None:
            return
        service_id = item.endpoint.service_id
        if self._unreachable_keys:
            self._stale_service_ids.add(service_id)
        self._unreachable_keys.discard(key)
        self._keys_by_service[service_id].remove(key)
        if not self._keys_by_service[service_id]:
            del self._keys_by_service[service_id]
