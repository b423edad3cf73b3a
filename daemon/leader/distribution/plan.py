"""Decides which hosts are sent a store change, how soon, and which of them must confirm it. Pure.

`Distribution` can build a host's complete state at any time. The deliveries from `advance` keep a host's state equal to
that complete state.

Services are *offered* on channels, and a host gets the endpoints of those on the channels that it subscribes to. Each
subscription has a *reason*: the host itself, or one of its tasks. The state is divided into *parts*, each with a
digest. *Common* items go to all hosts, and *own* items to one. A *withdrawal* takes a task out of load balancing; it is
*settled* once all hosts that knew of the task have confirmed it. `open_variables` decrypts environment variables.
"""

from __future__ import annotations

import enum
from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field

from daemon.leader.distribution import channels
from daemon.leader.distribution.confirmations import COMMON, Confirmations
from daemon.leader.distribution.entries import Entries, Parts, digest_entry, entries_of, removal
from daemon.leader.distribution.host_state import Deltas, HostStates
from daemon.leader.distribution.scopes import Channel, Scopes
from daemon.leader.liveness.plan import host_is_up
from daemon.leader.variable_keys import OpenVariables
from daemon.node.host.state_parts import COMMON_PARTS, endpoints_part, kind_of, part_of
from proto import objects_pb2 as objects
from proto.host_pb2 import HostItem, HostState
from proto.process.fault_boundary import FaultBoundary
from raft.store import ChangeBatch, Store

DEFERRED_KINDS = frozenset({"node", "frontend", "network", "image", "alerts"})  # nobody waits for changes to these
_ENDED_ON_HOST = (objects.TASK_STATE_EXITED, objects.TASK_STATE_FAILED)
_NODE = ""  # the subscription reason for the host itself; all other reasons are task ids


class Pace(enum.Enum):
    """Says how long a delivery to many hosts may be delayed."""

    AT_ONCE = "never held"
    PROMPT = "hardly held, unless the host was sent something a moment ago"
    DEFERRED = "held, for what may follow"


@dataclass(frozen=True, slots=True)
class Delivery:
    """Carries entries to hosts. Without entries, it flushes what is queued for them or asks them to confirm."""

    node_ids: Collection[str] | None  # None means all hosts
    entries: Entries
    pace: Pace
    confirm: bool = False


@dataclass
class _EndpointChanges:
    """Collects the endpoint changes of one service, or of all services on one channel."""

    entries: Entries = field(default_factory=dict)
    prompt: bool = False  # traffic must stop, or must be allowed for a new task or primary
    awaited: set[str] = field(default_factory=set)  # services with a task whose stop may wait for its withdrawal


class Distribution:
    """Follows `store` by change batches, for all hosts whether they are connected or not."""

    def __init__(self, store: Store, open_variables: OpenVariables = lambda _: None) -> None:
        self._store = store
        self._states = HostStates(store, open_variables)
        self.confirmations = Confirmations(self.revision)
        self._parts = Parts()
        self._scopes = Scopes()
        self._channels = channels.Channels()
        self._networks: dict[str, Counter[str]] = {}  # service id -> number of endpoints on each network
        self._tasks: dict[str, dict[str, str]] = {}  # node id -> task id -> service id
        self._ready_task_ids: set[str] = set()  # ids of the tasks with a ready endpoint
        self._deliveries: list[Delivery] = []
        self._begin()

    @property
    def revision(self) -> int:
        return self._states.revision

    @property
    def boundaries(self) -> tuple[FaultBoundary, ...]:
        return (*self._states.boundaries, self._channels.boundary)

    def _begin(self) -> None:
        self._follow_all()
        for item in self._states.common_items():
            self._parts.set(part_of(item), item.key, item)
            if item.HasField("endpoint"):
                self._count_endpoint(item.endpoint, 1)
        for node in self._store.table(objects.Node):
            node_id = node.meta.id
            self._resubscribe((node_id, reason) for reason in (_NODE, *self._states.task_ids(node_id)))
            if host_is_up(node):
                self.confirmations.set_up(node_id)
        for service_id in self._networks:
            self._scopes.set_offer(service_id, self._offered_channels(service_id))

    def complete_state(self, node_id: str, digests: Mapping[str, int]) -> bytes:
        """Returns a complete `HostState`, without the parts that `digests` shows the host already has."""
        parts = self._parts
        remaining_digests = dict(digests)
        state = HostState(complete=True, resumed=bool(remaining_digests), revision=self.revision, names_logs=True)
        state.put.extend(self._states.own_items(node_id))
        needed_parts = (*COMMON_PARTS, *map(endpoints_part, sorted(self._scopes.services_of(node_id))))
        stale_parts = [
            parts.serialised(part) for part in needed_parts if remaining_digests.pop(part, 0) != parts.digest(part)
        ]
        state.digests.update(dict.fromkeys(remaining_digests, 0))
        return b"".join([state.SerializeToString(), *stale_parts])

    def withdrawals(self, node_id: str) -> dict[str, int]:
        """Returns the settled revision of each service that has a task without a ready endpoint on the host."""
        tasks = self._tasks.get(node_id, {})
        return {
            tasks[task_id]: self.confirmations.settled(tasks[task_id])
            for task_id in tasks
            if task_id not in self._ready_task_ids
        }

    def advance(self, batch: ChangeBatch) -> list[Delivery]:
        """Applies a batch and returns the deliveries, which must be queued in order."""
        deltas = self._states.advance(batch)
        self.confirmations.advance(self.revision)
        self._deliveries = []
        affected_ids = self._follow_all() if batch.resync else self._follow(batch)
        self._follow_nodes(batch)
        endpoints, common = _split(deltas)
        self._send_common(common, deltas.before)
        for service_id in sorted(affected_ids | self._send_endpoints(endpoints, deltas.before)):
            gained, lost = self._scopes.offer(service_id, self._offered_channels(service_id))
            self._rescope([service_id], gained, gain=True)
            self._rescope([service_id], lost, gain=False)
        self._resubscribe(self._send_own(deltas) | self._affected_reasons(affected_ids, common))
        return self._deliveries

    def _follow(self, batch: ChangeBatch) -> set[str]:
        """Returns the services whose channels may have changed."""
        affected_ids = set()
        for table, identifier in dict.fromkeys((change.table, change.id) for change in batch.changes):
            if table == "services":
                affected_ids |= self._channels.set_service(identifier, self._store.get(objects.Service, identifier))
            elif table == "policies":
                affected_ids |= self._channels.set_policy(identifier, self._store.get(objects.Policy, identifier))
        return affected_ids

    def _follow_all(self) -> set[str]:
        before = self._channels.known_ids()
        self._channels = channels.Channels()
        for service in self._store.table(objects.Service):
            self._channels.set_service(service.meta.id, service)
        for policy in self._store.table(objects.Policy):
            self._channels.set_policy(policy.meta.id, policy)
        return before | self._channels.known_ids()

    def _follow_nodes(self, batch: ChangeBatch) -> None:
        """Updates the set of hosts whose confirmations are awaited."""
        changed_ids = {change.id for change in batch.changes if change.table == "nodes"}
        if batch.resync:
            changed_ids = {*self._tasks, *(node.meta.id for node in self._store.table(objects.Node))}
        for node_id in sorted(changed_ids):
            node = self._store.get(objects.Node, node_id)
            if node is None:
                self.confirmations.forget(node_id)
                continue
            if node_id not in self._tasks:  # the host has just joined, so it has no older state to update
                self._tasks[node_id] = {}
                self.confirmations.confirm(node_id, self.revision - 1)
            if not host_is_up(node):
                self.confirmations.mark_down(node_id)
            elif self.confirmations.set_up(node_id):
                self._deliveries.append(Delivery([node_id], {}, Pace.AT_ONCE, confirm=True))

    def _send_common(self, items: Mapping[str, HostItem | None], before: Mapping[str, HostItem]) -> None:
        if not items:
            return
        parts = {key: part_of(item or before[key]) for key, item in items.items()}
        entries = {key: self._parts.set(parts[key], key, item) for key, item in items.items()}
        for part in sorted(set(parts.values())):
            entries |= self._parts.stamp(part)
        kinds = set(map(kind_of, items))
        is_urgent = not kinds <= DEFERRED_KINDS
        clusters = self._store.table(objects.Cluster)
        confirm = is_urgent or ("node" in kinds and any(len(cluster.encryption.receiving) > 1 for cluster in clusters))
        self._deliveries.append(Delivery(None, entries, Pace.AT_ONCE if is_urgent else Pace.DEFERRED, confirm))
        if confirm:
            self.confirmations.expect([COMMON], self._tasks)
        self._deliveries.append(Delivery(_ids(items, "node"), {}, Pace.AT_ONCE))

    def _send_endpoints(self, items: Mapping[str, HostItem | None], before: Mapping[str, HostItem]) -> set[str]:
        """Sends endpoint changes to the hosts that already know their services. Returns those services."""
        by_service: dict[str, _EndpointChanges] = defaultdict(_EndpointChanges)
        task_node_ids = set()
        for key, item in items.items():
            old_item = before.get(key)
            endpoint = (item or before[key]).endpoint
            changes = by_service[endpoint.service_id]
            changes.entries[key] = self._parts.set(endpoints_part(endpoint.service_id), key, item)
            task_node_ids.add(endpoint.node_id)
            if old_item is not None:
                self._count_endpoint(old_item.endpoint, -1)
            if item is not None:
                self._count_endpoint(item.endpoint, 1)
            changes.prompt |= old_item is None or endpoint.primary or old_item.endpoint.suspended
            if old_item is not None and old_item.endpoint.ready and endpoint.task_id not in self._ready_task_ids:
                changes.prompt = True
                task = self._store.get(objects.Task, endpoint.task_id)
                if task is None or task.status.state not in _ENDED_ON_HOST:
                    changes.awaited.add(endpoint.service_id)
        by_channel: dict[Channel, _EndpointChanges] = defaultdict(_EndpointChanges)
        for service_id, service_changes in by_service.items():
            service_changes.entries |= self._parts.stamp(endpoints_part(service_id))
            for channel in sorted(self._scopes.channels_of(service_id)):
                changes = by_channel[channel]
                changes.entries |= service_changes.entries
                changes.prompt |= service_changes.prompt
                changes.awaited |= service_changes.awaited
        for channel, changes in by_channel.items():
            if hosts := tuple(self._scopes.hosts_on(channel)):
                pace = Pace.PROMPT if changes.prompt else Pace.DEFERRED
                self._deliveries.append(Delivery(hosts, changes.entries, pace, bool(changes.awaited)))
                if changes.awaited:
                    self.confirmations.expect(changes.awaited, hosts)
        self._deliveries.append(Delivery(task_node_ids, {}, Pace.AT_ONCE))
        return set(by_service)

    def _count_endpoint(self, endpoint: objects.Endpoint, step: int) -> None:
        counts = self._networks.setdefault(endpoint.service_id, Counter())
        for network_id in endpoint.networks:
            counts[network_id] += step
            if not counts[network_id]:
                del counts[network_id]
        if not counts:
            del self._networks[endpoint.service_id]
        if step > 0 and endpoint.ready:
            self._ready_task_ids.add(endpoint.task_id)
        else:
            self._ready_task_ids.discard(endpoint.task_id)

    def _offered_channels(self, service_id: str) -> frozenset[Channel]:
        """Returns the channels that a service is offered on: none if it has no endpoints."""
        networks = self._networks.get(service_id)
        return self._channels.offered(service_id, networks) if networks else frozenset()

    def _send_own(self, deltas: Deltas) -> set[tuple[str, str]]:
        """Sends the per-host items. Returns (node id, task id) for each task that was added, changed or removed."""
        reasons: set[tuple[str, str]] = set()
        for node_id, state in deltas.per_node.items():
            self._deliveries.append(Delivery([node_id], entries_of(state), Pace.AT_ONCE))
            keys = (*state.removed_keys, *(item.key for item in state.put))
            reasons.update((node_id, task_id) for task_id in _ids(keys, "task"))
        return reasons

    def _affected_reasons(self, service_ids: set[str], common: Iterable[str]) -> set[tuple[str, str]]:
        reasons = {
            (node_id, reason) for node_id in _ids(common, "node") for reason in (_NODE, *self._states.task_ids(node_id))
        }
        subscriber_ids = {
            node_id
            for changed_id in service_ids
            for node_id in self._scopes.hosts_on(channels.service_channel(changed_id))
        }
        for node_id in subscriber_ids:
            reasons.update(
                (node_id, task_id)
                for task_id, service_id in self._tasks.get(node_id, {}).items()
                if service_id in service_ids
            )
        return reasons

    def _resubscribe(self, reasons: Iterable[tuple[str, str]]) -> None:
        """Updates subscriptions, additions first, so that replacing one task by another changes nothing."""
        channels_by_reason = {reason: self._subscribed_channels(*reason) for reason in sorted(reasons)}
        for (node_id, reason), subscribed in sorted(channels_by_reason.items(), key=lambda pair: not pair[1]):
            gained, lost = self._scopes.subscribe(node_id, reason, subscribed)
            self._rescope(sorted(gained), [node_id], gain=True)
            self._rescope(sorted(lost), [node_id], gain=False)
            task = self._states.task(node_id, reason)
            if subscribed and task is not None:
                self._tasks.setdefault(node_id, {})[reason] = task.service_id
            elif subscribed:
                self._tasks.setdefault(node_id, {})
            elif reason == _NODE:
                self._tasks.pop(node_id, None)
            else:
                self._tasks.get(node_id, {}).pop(reason, None)

    def _subscribed_channels(self, node_id: str, reason: str) -> frozenset[Channel]:
        node = self._states.common_item(f"node/{node_id}")
        if node is None:
            return frozenset()
        if reason == _NODE:
            return channels.of_node(node)
        task = self._states.task(node_id, reason)
        return self._channels.of_task(task, node.node) if task is not None else frozenset()

    def _rescope(self, service_ids: Collection[str], node_ids: Collection[str], *, gain: bool) -> None:
        """Sends these services' endpoints to the hosts, or removes them there.

        Until a host has confirmed a removal, withdrawals of those services still wait for it.
        """
        if not service_ids or not node_ids:
            return
        entries: Entries = {}
        for part in map(endpoints_part, service_ids):
            if gain:
                entries |= self._parts.entries(part)
                entries |= self._parts.stamp(part)
            elif keys := self._parts.entries(part):
                entries |= {key: removal(key) for key in keys}
                entries |= digest_entry(part, 0)
        if entries:
            self._deliveries.append(Delivery(node_ids, entries, Pace.DEFERRED, confirm=not gain))
            if not gain:
                self.confirmations.expect(service_ids, node_ids)


def _split(deltas: Deltas) -> tuple[dict[str, HostItem | None], dict[str, HostItem | None]]:
    """Returns the changed endpoints and the other changed common items, with None for removed ones."""
    items: dict[str, HostItem | None] = {item.key: item for item in deltas.common.put}
    items.update(dict.fromkeys(deltas.common.removed_keys))
    endpoints = {key: item for key, item in items.items() if kind_of(key) == "endpoint"}
    return endpoints, {key: item for key, item in items.items() if key not in endpoints}


def _ids(keys: Iterable[str], kind: str) -> list[str]:
    return [key.partition("/")[2] for key in keys if kind_of(key) == kind]
