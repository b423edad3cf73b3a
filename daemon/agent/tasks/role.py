"""Manages the primary role of a running task, which the task has while it passes its `primary` probe.

On request, the task is made to hand the role over. After it has lost the role, its clients' connections are reset.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable
from typing import Protocol

import trio

from net.errors import NetworkError
from proto import objects_pb2 as objects
from proto.process.backoff import Backoff
from proto.process.signals import Signal

logger = logging.getLogger(__name__)

BACK_OFF_S_MIN = 2.0
BACK_OFF_S_MAX = 30.0
EFFECT_S_MAX = 30.0  # from the command's success until the primary probe fails
WITHDRAWAL_S_MAX = 3.0
NO_EFFECT = f"it has succeeded, but the task still passes the primary probe after {EFFECT_S_MAX:.0f} s"


class RoleHost(Protocol):
    """Defines what a role needs from its host; `container.py` implements it."""

    async def hand_over(self, task: objects.Task, /) -> str:
        """Runs the task's `hand_over` command, and returns why it failed, or ""."""

    async def reset_clients(self, task: objects.Task, pid: int) -> None:
        """Resets the connections to the task, except those of its service's tasks. Raises NetworkError."""


class TaskRole:
    """Manages the primary role of one task. Call `update` when the role or the leader's request changes.

    `note_problem` is called with the reason why the hand-over fails, and with "" once it no longer does.
    """

    def __init__(
        self, host: RoleHost, wait_withdrawn: Callable[[], Awaitable[None]], note_problem: Callable[[str], None]
    ) -> None:
        self._host = host
        self._wait_withdrawn = wait_withdrawn
        self._note_problem = note_problem
        self._primary = self._hand_over_requested = False
        self._demoted = False  # it has lost the role, and its clients are not reset yet
        self._changed = Signal()

    def update(self, task: objects.Task, primary: bool) -> None:
        """Records the leader's hand-over request from `task`, and the result of the primary probe."""
        self._demoted |= self._primary and not primary
        self._primary = primary
        self._hand_over_requested = bool(task.hand_over_unix_ms)
        self._changed.set()

    async def run(self, task: objects.Task, pid: int) -> None:
        """Runs until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._reset_clients_when_demoted, task, pid)
            while True:
                await self._wait(self._must_hand_over)
                await self._hand_over(task)
                self._note_problem("")

    def _must_hand_over(self) -> bool:
        return self._primary and self._hand_over_requested

    async def _wait(self, condition: Callable[[], bool]) -> None:
        while not condition():
            await self._changed.next.wait()

    async def _hand_over(self, task: objects.Task) -> None:
        """Runs the command again and again, until the role has moved or the leader no longer asks."""
        backoff = Backoff(BACK_OFF_S_MIN, BACK_OFF_S_MAX)

        async def role_moves_within(seconds: float) -> bool:
            with trio.move_on_after(seconds):
                await self._wait(lambda: not self._must_hand_over())
            return not self._must_hand_over()

        while True:
            logger.info("task %s is asked to hand its primary role over", task.meta.name)
            problem = await self._host.hand_over(task)
            if await role_moves_within(0 if problem else EFFECT_S_MAX):
                return
            logger.warning("task %s: its hand_over command failed: %s", task.meta.name, problem or NO_EFFECT)
            self._note_problem(problem or NO_EFFECT)
            if await role_moves_within(backoff.delay):
                return
            backoff.increase()

    async def _reset_clients_when_demoted(self, task: objects.Task, pid: int) -> None:
        """Resets client connections after a demotion.

        It first waits until no load balancer sends to the task, or clients would reconnect to it.
        """
        while True:
            await self._wait(lambda: self._demoted)
            with trio.move_on_after(WITHDRAWAL_S_MAX):
                await self._wait_withdrawn()
            self._demoted = False
            try:
                await self._host.reset_clients(task, pid)
            except NetworkError as error:
                logger.warning("task %s keeps the clients that it had as the primary: %s", task.meta.name, error)
