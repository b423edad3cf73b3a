"""Tracks which host gets the endpoints of which service. Pure.

Hosts subscribe to channels, such as a network, and services are offered on channels (channels.py). A host gets a
service's endpoints (its tasks' entries in the load balancer) if they share a channel. Nothing is stored per pair of
host and service.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Mapping
from functools import lru_cache

Channel = tuple[str, str]  # the kind of channel, and an id if there are several of that kind


class Scopes:
    """Matches subscriptions with offers. Each change takes time in proportion to what is gained or lost."""

    def __init__(self) -> None:
        self._hosts: dict[Channel, set[str]] = {}
        self._services: dict[Channel, set[str]] = {}
        self._offered: dict[str, frozenset[Channel]] = {}  # by service id
        self._subscribed: dict[str, Counter[Channel]] = {}  # by node id: the number of reasons for each channel
        self._reasons: dict[tuple[str, str], frozenset[Channel]] = {}  # by node id and reason

    def hosts_on(self, channel: Channel) -> Collection[str]:
        return self._hosts.get(channel, ())

    def channels_of(self, service_id: str) -> frozenset[Channel]:
        return self._offered.get(service_id, frozenset())

    def services_of(self, node_id: str) -> set[str]:
        return _members(self._services, self._subscribed.get(node_id, ()))

    def set_offer(self, service_id: str, channels: frozenset[Channel]) -> None:
        before = self._offered.pop(service_id, frozenset())
        _move(self._services, service_id, channels - before, before - channels)
        if channels:
            self._offered[service_id] = channels

    def offer(self, service_id: str, channels: frozenset[Channel]) -> tuple[set[str], set[str]]:
        """Calls `set_offer`, and returns the hosts that gain the service and those that lose it."""
        before = self.channels_of(service_id)
        added = channels - before
        removed = before - channels
        self.set_offer(service_id, channels)
        gained = {
            node_id for node_id in _members(self._hosts, added) if not _intersects(before, self._subscribed[node_id])
        }
        lost = {
            node_id
            for node_id in _members(self._hosts, removed)
            if not _intersects(channels, self._subscribed[node_id])
        }
        return gained, lost

    def subscribe(self, node_id: str, reason: str, channels: frozenset[Channel]) -> tuple[set[str], set[str]]:
        """Sets a host's channels for one reason, such as a task. Returns the services it gains and those it loses."""
        before = self._reasons.pop((node_id, reason), frozenset())
        if channels:
            self._reasons[node_id, reason] = _interned(channels)
        if before == channels:
            return set(), set()
        counts = self._subscribed.setdefault(node_id, Counter())
        added = [channel for channel in channels if channel not in counts]
        gained = {
            service_id
            for service_id in _members(self._services, added)
            if not _intersects(self._offered[service_id], counts)
        }
        counts.update(channels)
        counts.subtract(before)
        removed = [channel for channel in before if not counts[channel]]
        for channel in removed:
            del counts[channel]
        lost = {
            service_id
            for service_id in _members(self._services, removed)
            if not _intersects(self._offered[service_id], counts)
        }
        _move(self._hosts, node_id, added, removed)
        if not counts:
            del self._subscribed[node_id]
        return gained, lost


@lru_cache(maxsize=4096)
def _interned(channels: frozenset[Channel]) -> frozenset[Channel]:
    """Interns a set of channels, since the tasks of a service have equal sets."""
    return channels


def _intersects(offered: Iterable[Channel], subscribed: Mapping[Channel, int]) -> bool:
    return any(channel in subscribed for channel in offered)


def _members(index: Mapping[Channel, set[str]], channels: Iterable[Channel]) -> set[str]:
    return set().union(*(index.get(channel, ()) for channel in channels))


def _move(index: dict[Channel, set[str]], member: str, added: Iterable[Channel], removed: Iterable[Channel]) -> None:
    for channel in added:
        index.setdefault(channel, set()).add(member)
    for channel in removed:
        index[channel].remove(member)
        if not index[channel]:
            del index[channel]
