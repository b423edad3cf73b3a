"""Remembers the new address that the leader announced after its address changed."""

from __future__ import annotations

import trio

from daemon.agent.session.leader_search import Leader
from proto.process.signals import Signal

VALID_S_MAX = 5.0  # by then the new address has arrived with the cluster's state


class MovedLeader:
    """Holds a leader's last announced address for a short time."""

    def __init__(self) -> None:
        self._announced: Leader | None = None
        self._until_s = 0.0
        self._changed = Signal()

    def note(self, leader: Leader) -> None:
        """Records the address that the leader announced."""
        self._announced = leader
        self._until_s = trio.current_time() + VALID_S_MAX
        self._changed.set()

    def resolve(self, known: Leader | None) -> Leader | None:
        """Returns the announced address if it is recent and `known` is not another leader, and otherwise `known`."""
        if self._announced is None or trio.current_time() > self._until_s:
            return known
        return self._announced if known is None or known.node_id == self._announced.node_id else known

    async def wait_changed(self) -> None:
        """Returns when a leader has announced a new address."""
        await self._changed.next.wait()
