"""Tracks whether this host's reports reach a leader."""

from __future__ import annotations

from collections.abc import Callable

import trio

from daemon.node.host.view import HostView
from daemon.node.rpc.heartbeats import SILENCE_HEARTBEATS_MAX, lengthened_heartbeat_ms


class Contact:
    """Tracks the leader's last acknowledgement.

    `majority_silent_s` returns for how long this host, if it is the leader, has had no response from a majority of
    voters. `is_copy` returns whether a leader has refused this machine as a clone of another host.
    """

    def __init__(
        self, view: HostView, heartbeat_ms: int, majority_silent_s: Callable[[], float], is_copy: Callable[[], bool]
    ) -> None:
        self.is_copy = is_copy
        self._view = view
        self._heartbeat_ms = heartbeat_ms
        self._majority_silent_s = majority_silent_s
        self._last_ack_s = trio.current_time()  # a starting daemon gets the full timeout to find its leader
        self._waiters = trio.lowlevel.ParkingLot()

    def acknowledged(self, sent_s: float) -> None:
        """Records that the leader received the report sent at `sent_s` (trio's clock)."""
        # A leader that is partitioned from the majority still acknowledges its own reports.
        self._last_ack_s = max(self._last_ack_s, min(sent_s, trio.current_time() - self._majority_silent_s()))
        self._waiters.unpark_all()

    @property
    def heartbeat_s(self) -> float:
        return max(self._heartbeat_ms, lengthened_heartbeat_ms(self._view.count("node"))) / 1000

    @property
    def left_s(self) -> float:
        """Returns the seconds until the host is `alone`.

        That is one heartbeat after its session with the leader times out.
        """
        return self._last_ack_s + (SILENCE_HEARTBEATS_MAX + 1) * self.heartbeat_s - trio.current_time()

    @property
    def alone(self) -> bool:
        """Returns whether the leader has been unresponsive for so long that the host acts without it."""
        return self.left_s <= 0

    async def leader_answers(self) -> bool:
        """Waits to learn whether a leader acknowledges a report that is sent from now on."""
        start_s = trio.current_time()
        while self._last_ack_s < start_s and not self.alone:
            with trio.move_on_after(self.left_s):
                await self._waiters.park()
        return self._last_ack_s >= start_s
