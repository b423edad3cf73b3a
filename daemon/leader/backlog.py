"""Detects streams that lag. gRPC does not expose its queues, so this uses the counts that hosts report. Pure.

Each host has a gRPC stream to the leader (its session). It also sends heartbeat datagrams, which say how many stream
messages it has sent and received.
"""

from __future__ import annotations

from dataclasses import dataclass, field

STUCK_S = 8.0  # a stream is stuck if it delivers no pending message for this long, not counting stalls of the leader
WAITING_HOSTS_MIN = 2


@dataclass
class Direction:
    """Follows one direction of a session's stream from one heartbeat datagram to the next."""

    sent: int = 0
    received: int = 0
    moved_s: float = 0.0  # when a message last arrived, or none was in transit
    lags: bool = False  # a message has been in transit since the previous datagram

    def note(self, sent: int, received: int, now_s: float) -> None:
        self.lags = received < self.sent
        if not self.lags or received > self.received:
            self.moved_s = now_s
        self.sent = sent
        self.received = received

    def is_stuck(self, now_s: float) -> bool:
        return now_s - self.moved_s >= STUCK_S


@dataclass
class Backlog:
    """Collects the hosts that sent a heartbeat, and those of them whose streams wait for the leader."""

    _reporting_ids: set[str] = field(default_factory=set)
    _waiting_ids: set[str] = field(default_factory=set)

    def note(self, node_id: str, *, is_waiting: bool) -> None:
        self._reporting_ids.add(node_id)
        if is_waiting:
            self._waiting_ids.add(node_id)

    def take(self) -> bool:
        """Returns whether most hosts were kept waiting since the last call. If only a few were, their links may be
        slow."""
        most_wait = len(self._waiting_ids) >= WAITING_HOSTS_MIN and 2 * len(self._waiting_ids) > len(
            self._reporting_ids
        )
        self._reporting_ids.clear()
        self._waiting_ids.clear()
        return most_wait
