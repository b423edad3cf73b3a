"""Tracks which hosts have yet to confirm which changes, and so up to which store revision all are current. Pure.

Changes are tracked by topic: COMMON, or a service id for changes that take the service's tasks out of load balancing. A
topic is *settled* up to a revision once every host that is up has applied its changes up to there. Such a host is
waited for even if it is not connected to the leader, since its load balancers keep working while its daemon is down.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Collection, Iterable
from dataclasses import dataclass

COMMON = "/common"  # the state that all hosts receive
ANY = "/any"  # blocks every topic, because the host's state is unknown
WAITS_OF_HOST_MAX = 1_024  # if a host has more waits, they are merged into one with the topic ANY


@dataclass(eq=False, slots=True)
class _Wait:
    """Holds its topics at revision `settled` until all of `hosts` have confirmed `revision`."""

    settled: int
    revision: int
    topics: Collection[str]
    hosts: set[str]


class Confirmations:
    """Tracks pending confirmations. `advanced` collects the topics that may have progressed; its reader clears it."""

    def __init__(self, revision: int) -> None:
        self.revision = revision  # the newest revision
        self._previous_revision = max(revision - 1, 0)  # a batch may span several revisions
        self.advanced: set[str] = set()
        self._confirmed_revisions: dict[str, int] = {}  # by node id
        self._waits: dict[str, deque[_Wait]] = {}  # of each host that is up, oldest first
        self._open: dict[str, Counter[int]] = {}  # topic -> `_Wait.settled` -> number of such waits

    def advance(self, revision: int) -> None:
        """Begins a batch of changes that ends at `revision`."""
        if revision != self.revision:
            self._previous_revision = self.revision
            self.revision = revision

    def settled(self, topic: str) -> int:
        """Returns the revision up to which every host that is up has applied all changes of the topic."""
        return min(min(self._open.get(topic_name) or (self.revision,)) for topic_name in (topic, ANY))

    def is_clean(self) -> bool:
        return not self._open

    def confirmed_revision(self, node_id: str) -> int:
        """Returns the revision up to which one host has applied the changes of all topics."""
        if node_id not in self._waits:
            return self._confirmed_revisions.get(node_id, 0)
        return min((wait.settled for wait in self._waits[node_id]), default=self.revision)

    def expect(self, topics: Collection[str], node_ids: Iterable[str], settled: int | None = None) -> None:
        """Starts waiting for these hosts to confirm the newest batch."""
        hosts = {
            node_id
            for node_id in node_ids
            if node_id in self._waits and self._confirmed_revisions.get(node_id, 0) < self.revision
        }
        if not hosts:
            return
        wait = _Wait(self._previous_revision if settled is None else settled, self.revision, topics, hosts)
        for topic in topics:
            self._open.setdefault(topic, Counter())[wait.settled] += 1
        for node_id in list(hosts):
            self._waits[node_id].append(wait)
            if len(self._waits[node_id]) > WAITS_OF_HOST_MAX:
                applied_revision = self.confirmed_revision(node_id)
                self._release(node_id, self.revision)
                self.expect([ANY], [node_id], applied_revision)

    def confirm(self, node_id: str, revision: int) -> None:
        """Records a confirmation. Ignores a revision beyond the newest: it predates a restore of the cluster."""
        if self._confirmed_revisions.get(node_id, 0) < revision <= self.revision:
            self._confirmed_revisions[node_id] = revision
            self._release(node_id, revision)

    def set_up(self, node_id: str) -> bool:
        """Marks a host as up. Returns True if it was down and may have missed changes, which it must confirm."""
        if node_id in self._waits:
            return False
        self._waits[node_id] = deque()
        self.expect([ANY], [node_id], self._confirmed_revisions.get(node_id, 0))
        return bool(self._waits[node_id])

    def mark_down(self, node_id: str) -> None:
        self._release(node_id, self.revision)
        self._waits.pop(node_id, None)

    def forget(self, node_id: str) -> None:
        self.mark_down(node_id)
        self._confirmed_revisions.pop(node_id, None)

    def _release(self, node_id: str, revision: int) -> None:
        waits = self._waits.get(node_id)
        while waits and waits[0].revision <= revision:
            wait = waits.popleft()
            wait.hosts.remove(node_id)
            if not wait.hosts:
                self._close(wait)

    def _close(self, wait: _Wait) -> None:
        for topic in wait.topics:
            counts = self._open[topic]
            counts[wait.settled] -= 1
            if not counts[wait.settled]:
                del counts[wait.settled]
                if wait.settled < min(counts, default=self.revision):
                    self.advanced.add(topic)
            if not counts:
                del self._open[topic]
