"""Simulates unreliable connections between members, one per direction as in raft/transport.py.

A connection keeps messages in order unless `NetworkConditions.disorder` is set. When it breaks, messages in flight
are lost or arrive after those of the next connection. A sender does not notice a blocked connection: its messages are
dropped, or held and delivered together later.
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
PAST_MAX = 4000


@dataclass
class _LinkState:
    up: bool = False
    number: int = 0  # counts the connections
    last_at: float = 0.0
    blocked_until: float = 0.0
    held: bool = False  # what is sent while blocked arrives later


class Network:
    """Calls `arrive(sender, receiver, message)` for deliveries, and `changed(sender, receiver, up)` for connections."""

    def __init__(
        self,
        events: Events,
        dice: random.Random,
        weather: NetworkConditions,
        codec: bool,
        counts: Counter[str],
        arrive: Callable[[str, str, Message], None],
        changed: Callable[[str, str, bool], None],
    ) -> None:
        self.weather = weather
        self._events = events
        self._dice = dice
        self._codec = codec
        self._arrive = arrive
        self._changed = changed
        self._counts = counts
        self._ways: dict[tuple[str, str], _LinkState] = {}
        self._past: deque[tuple[str, str, Message]] = deque(maxlen=PAST_MAX)

    def is_up(self, sender: str, receiver: str) -> bool:
        return self._link_state(sender, receiver).up

    def connect(self, sender: str, receiver: str) -> None:
        """Opens a new connection, whose messages do not queue behind those of the old one."""
        way = self._link_state(sender, receiver)
        if not way.up:
            way.up = True
            way.last_at = self._events.now
            self._changed(sender, receiver, True)

    def disconnect(self, sender: str, receiver: str) -> None:
        """Breaks a connection and notifies its sender."""
        way = self._link_state(sender, receiver)
        if way.up:
            way.up = False
            way.number += 1
            self._counts["connections broken"] += 1
            self._changed(sender, receiver, False)

    def block(self, sender: str, receiver: str, seconds: float, held: bool) -> None:
        """Silently blocks a connection for `seconds`."""
        way = self._link_state(sender, receiver)
        way.blocked_until = max(way.blocked_until, self._events.now + seconds)
        way.held = held

    def echo(self, receiver: str, count: int, of: str = "") -> None:
        """Redelivers old messages to a member, from the sender `of` or from any."""
        past = [sent for sent in self._past if sent[1] == receiver and of in ("", sent[0])]
        self._counts["messages of long ago again"] += min(count, len(past))
        for sender, _, message in self._dice.sample(past, min(count, len(past))):
            self._events.after(self._dice.random() * 0.05, self._arrive, sender, receiver, message)

    def heal(self) -> None:
        """Ends all network faults."""
        self.weather = NetworkConditions()
        for way in self._ways.values():
            way.blocked_until = 0.0

    def send(self, sender: str, receiver: str, message: Message) -> None:
        """Sends a message if the connection is up."""
        way = self._link_state(sender, receiver)
        weather = self.weather
        dice = self._dice
        if not way.up:
            return
        now = self._events.now
        counts = self._counts
        counts["messages"] += 1
        if way.blocked_until > now:
            counts["messages held by a partition" if way.held else "messages lost by a partition"] += 1
            if not way.held:
                return
        if weather.loss and dice.random() < weather.loss:
            counts["messages lost"] += 1
            return
        if isinstance(message, SnapshotChunk):
            counts["pieces of snapshots"] += 1
            if weather.corruption and dice.random() < weather.corruption:
                counts["pieces of snapshots damaged"] += 1
                message = _corrupted(message, dice)
        if self._codec:
            message = decode(encode(message))
        self._past.append((sender, receiver, message))
        shortest, longest = weather.delay_seconds
        at = max(now, way.blocked_until) + shortest + (longest - shortest) * dice.random()
        counts["messages delayed by 50 ms and more"] += at - now >= 0.05
        if not weather.disorder or dice.random() > weather.disorder:
            at = way.last_at = max(way.last_at, at)
        elif at < way.last_at:
            counts["messages that overtook others"] += 1
        self._events.at(at, self._deliver, way, way.number, sender, receiver, message)
        if weather.repetition and dice.random() < weather.repetition:
            counts["messages repeated"] += 1
            again = at + dice.random() * LATE_SECONDS_MAX * dice.random()
            self._events.at(again, self._deliver, way, way.number, sender, receiver, message)

    def _deliver(self, way: _LinkState, number: int, sender: str, receiver: str, message: Message) -> None:
        if way.number != number:
            # The connection broke, but half of its messages had already reached the receiver's buffers.
            if self._dice.random() < 0.5:
                self._counts["messages behind the next connection's"] += 1
                late = self._dice.random() * LATE_SECONDS_MAX
                self._events.after(late, self._arrive, sender, receiver, message)
            else:
                self._counts["messages lost with a connection"] += 1
            return
        self._arrive(sender, receiver, message)

    def _link_state(self, sender: str, receiver: str) -> _LinkState:
        way = self._ways.get((sender, receiver))
        if way is None:
            way = self._ways[sender, receiver] = _LinkState()
        return way


def _corrupted(chunk: SnapshotChunk, dice: random.Random) -> SnapshotChunk:
    if not chunk.data:
        return chunk
    position = dice.randrange(len(chunk.data))
    changed = bytes([chunk.data[position] ^ 1 << dice.randrange(8)])
    return replace(chunk, data=chunk.data[:position] + changed + chunk.data[position + 1 :])
