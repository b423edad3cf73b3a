"""Schedules a member's turns: immediately when input arrives, and when a timer is due.

A "turn" is one iteration of a member's Raft loop: it handles the queued input, writes to disk and sends.
"""

from __future__ import annotations

from collections.abc import Callable

import trio

PAUSE_SECONDS_MIN = 1e-6  # a shorter pause can be lost to rounding when it is added to trio's time


class Turns:
    """Runs a turn when `trigger` is called or a timer is due. Turns never nest.

    `trigger` runs the turn in its caller's task, which saves a task switch per message. `run` raises any exception from
    such a turn.
    """

    def __init__(self, turn: Callable[[], None], pause: Callable[[], float]) -> None:
        """Takes `pause`, which returns the seconds until the next turn is due (0 or less: immediately)."""
        self._turn = turn
        self._pause = pause
        self._running = False
        self._failure: Exception | None = None
        self._waiter = trio.lowlevel.ParkingLot()
        self._scope: trio.CancelScope | None = None  # while `run` waits for a timer

    def trigger(self) -> None:
        """Runs a turn now. If one is already running, the new input makes another turn due after it."""
        if self._running or self._failure is not None:
            return
        try:
            self._run_turn()
            pause = self._pause()
        except Exception as error:
            self._failure = error
            self._waiter.unpark_all()
            return
        if pause <= 0:
            self._waiter.unpark_all()
        elif self._scope is not None and (due_s := trio.current_time() + pause) < self._scope.deadline:
            # Never postpone the timer, since moving it costs as much as a turn. `run` rechecks when it fires.
            self._scope.deadline = due_s

    async def run(self) -> None:
        """Runs turns until cancelled, or until a turn raises."""
        is_due = True
        while self._failure is None:
            if is_due:
                self._run_turn()
            pause = self._pause()
            if pause <= 0:
                await trio.lowlevel.checkpoint()
                is_due = True
                continue
            with trio.move_on_after(max(pause, PAUSE_SECONDS_MIN)) as self._scope:
                await self._waiter.park()
            self._scope = None
            is_due = self._failure is None and self._pause() <= 0
        raise self._failure

    def _run_turn(self) -> None:
        self._running = True
        try:
            self._turn()
        finally:
            self._running = False
