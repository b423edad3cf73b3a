"""Distinguishes a slow leader from a firewall that drops heartbeat datagrams. Pure.

Behind such a firewall, heartbeats must be sent on the session's gRPC stream at once. But that costs the leader more,
and would slow a slow leader further.
"""

from __future__ import annotations

import math

from proto.process.backoff import Backoff

WAIT_HEARTBEATS = 0.25  # an answer within this many heartbeats is on time
GAP_HEARTBEATS_MAX = 2  # the longest expected gap between two answers of a slow leader, in heartbeats
SLOW_HEARTBEATS = 30  # how long the leader counts as slow after a late answer
PAUSE_S_MIN = 4.0  # between tries while datagrams are dropped
PAUSE_S_MAX = 120.0


class DatagramPath:
    """Tracks whether one session's datagrams arrive.

    `is_blocked` means that the last datagram went unanswered, while a later heartbeat on the stream was answered.
    """

    def __init__(self) -> None:
        self.is_blocked = False
        self.paused_until_s = -math.inf
        self._backoff = Backoff(PAUSE_S_MIN, PAUSE_S_MAX)
        self._answered_s = -math.inf
        self._slow_until_s = -math.inf
        self._last_was_missed = False

    def note_answer(self, sent_s: float, now_s: float, heartbeat_s: float) -> None:
        self.is_blocked = self._last_was_missed = False
        self.paused_until_s = -math.inf
        self._backoff.reset()
        self._answered_s = now_s
        if now_s - sent_s >= WAIT_HEARTBEATS * heartbeat_s:
            self._slow_until_s = now_s + SLOW_HEARTBEATS * heartbeat_s

    def expects_late_answer(self, now_s: float, heartbeat_s: float) -> bool:
        return now_s < min(self._slow_until_s, self._answered_s + GAP_HEARTBEATS_MAX * heartbeat_s)

    def note_missed(self) -> None:
        self._last_was_missed = True

    def note_stream_answer(self, now_s: float) -> None:
        if self._last_was_missed:
            self._last_was_missed = False
            self.is_blocked = True
            self.paused_until_s = now_s + self._backoff.delay
            self._backoff.increase()
