"""Simulates unreliable connections between members, one per direction as in raft/transport.py.

A connection keeps messages in order unless `NetworkConditions.disorder`, the probability of reordering, is set. When it
breaks, messages in flight are lost or arrive after those of the next connection. A sender does not notice a blocked
connection: its messages are dropped, or held and delivered together later.
"""

from __future__ import annotations

import random
from collections import Counter, deque
from collections.abc import Callable
from dataclasses import dataclass, replace

from raft.codec import decode, encode
from raft.messages import Message, SnapshotChunk
from raft.simulation.events import Events
from raft.simulation.plan import NetworkConditions

LATE_SECONDS_MAX = 1.5
PAST_MAX = 4000  # sent messages that are remembered for `echo`


@dataclass
class _LinkState:
    up: bool = False
    number: int = 0  # incremented when a connection breaks
    last_at: float = 0.0  # when the last in-order message arrives
    blocked_until: float = 0.0
    held: bool = False  # messages sent while it is blocked arrive later instead of being lost


class Network:
    """Calls `arrive(sender, receiver, message)` for deliveries, and `changed(sender, receiver, up)` for connections."""

    def __init__(
        self,
        events: Events,
        rng: random.Random,
        conditions: NetworkConditions,
        codec: bool,
        counts: Counter[str],
        arrive: Callable[[str, str, Message], None],
        changed: Callable[[str, str, bool], None],
    ) -> None:
        self.network_conditions = conditions
        self._events = events
        self._rng = rng
        self._codec = codec
        self._arrive = arrive
        self._on_connection_change = changed
        self._counts = counts
        self._links: dict[tuple[str, str], _LinkState] = {}
        self._history: deque[tuple[str, str, Message]] = deque(maxlen=PAST_MAX)

    def is_up(self, sender: str, receiver: str) -> bool:
        return self._link_state(sender, receiver).up

    def connect(self, sender: str, receiver: str) -> None:
        """Opens a new connection, whose messages do not queue behind those of the old one."""
        link = self._link_state(sender, receiver)
        if not link.up:
            link.up = True
            link.last_at = self._events.now
            self._on_connection_change(sender, receiver, True)

    def disconnect(self, sender: str, receiver: str) -> None:
        """Breaks a connection and notifies its sender."""
        link = self._link_state(sender, receiver)
        if link.up:
            link.up = False
            link.number += 1
            self._counts["connections broken"] += 1
            self._on_connection_change(sender, receiver, False)

    def block(self, sender: str, receiver: str, seconds: float, held: bool) -> None:
        """Silently blocks a connection for `seconds`."""
        link = self._link_state(sender, receiver)
        link.blocked_until = max(link.blocked_until, self._events.now + seconds)
        link.held = held

    def echo(self, receiver: str, count: int, only_sender: str = "") -> None:
        """Redelivers old messages to a member, from `only_sender` if that is given."""
        old_messages = [record for record in self._history if record[1] == receiver and only_sender in ("", record[0])]
        self._counts["messages of long ago again"] += min(count, len(old_messages))
        for sender, _, message in self._rng.sample(old_messages, min(count, len(old_messages))):
            self._events.after(self._rng.random() * 0.05, self._arrive, sender, receiver, message)

    def heal(self) -> None:
        """Ends all network faults."""
        self.network_conditions = NetworkConditions()
        for link in self._links.values():
            link.blocked_until = 0.0

    def send(self, sender: str, receiver: str, message: Message) -> None:
        """Sends a message if the connection is up."""
        link = self._link_state(sender, receiver)
        conditions = self.network_conditions
        rng = self._rng
        if not link.up:
            return
        now = self._events.now
        counts = self._counts
        counts["messages"] += 1
        if link.blocked_until > now:
            counts["messages held by a partition" if link.held else "messages lost by a partition"] += 1
            if not link.held:
                return
        if conditions.loss and rng.random() < conditions.loss:
            counts["messages lost"] += 1
            return
        if isinstance(message, SnapshotChunk):
            counts["pieces of snapshots"] += 1
            if conditions.corruption and rng.random() < conditions.corruption:
                counts["pieces of snapshots damaged"] += 1
                message = _corrupted(message, rng)
        if self._codec:
            message = decode(encode(message))
        self._history.append((sender, receiver, message))
        shortest, longest = conditions.delay_seconds
        arrival_time = max(now, link.blocked_until) + shortest + (longest - shortest) * rng.random()
        counts["messages delayed by 50 ms and more"] += arrival_time - now >= 0.05
        if not conditions.disorder or rng.random() > conditions.disorder:
            arrival_time = link.last_at = max(link.last_at, arrival_time)
        elif arrival_time < link.last_at:
            counts["messages that overtook others"] += 1
        self._events.at(arrival_time, self._deliver, link, link.number, sender, receiver, message)
        if conditions.repetition and rng.random() < conditions.repetition:
            counts["messages repeated"] += 1
            repeat_at = arrival_time + rng.random() * LATE_SECONDS_MAX * rng.random()
            self._events.at(repeat_at, self._deliver, link, link.number, sender, receiver, message)

    def _deliver(self, link: _LinkState, number: int, sender: str, receiver: str, message: Message) -> None:
        if link.number != number:
            # The connection broke, but half of its messages had already reached the receiver's buffers.
            if self._rng.random() < 0.5:
                self._counts["messages behind the next connection's"] += 1
                delay_s = self._rng.random() * LATE_SECONDS_MAX
                self._events.after(delay_s, self._arrive, sender, receiver, message)
            else:
                self._counts["messages lost with a connection"] += 1
            return
        self._arrive(sender, receiver, message)

    def _link_state(self, sender: str, receiver: str) -> _LinkState:
        link = self._links.get((sender, receiver))
        if link is None:
            link = self._links[sender, receiver] = _LinkState()
        return link


def _corrupted(chunk: SnapshotChunk, rng: random.Random) -> SnapshotChunk:
    if not chunk.data:
        return chunk
    position = rng.randrange(len(chunk.data))
    flipped_byte = bytes([chunk.data[position] ^ 1 << rng.randrange(8)])
    return replace(chunk, data=chunk.data[:position] + flipped_byte + chunk.data[position + 1 :])
