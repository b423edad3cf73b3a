"""Runs a primary's `hand_over` command for as long as the leader asks for it and the task has the role."""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable

import trio

from proto.process.backoff import Backoff
from proto.process.signals import Signal

logger = logging.getLogger(__name__)

BACK_OFF_S_MIN, BACK_OFF_S_MAX = 2.0, 30.0
EFFECT_S_MAX = 30.0  # from the command's success until the primary probe fails
NO_EFFECT = f"it has succeeded, but the task still passes the primary probe after {EFFECT_S_MAX:.0f} s"


async def hand_over_when_due(
    name: str,
    is_due: Callable[[], bool],
    changed: Signal,
    run: Callable[[], Awaitable[str]],
    note: Callable[[str], None],
) -> None:
    """Runs until cancelled. `changed` is set when `is_due` may have changed. `run` returns why the command failed, or
    "", and `note` gets the current problem."""

    async def wait_until(due: bool) -> None:
        while is_due() != due:
            await changed.next.wait()

    while True:
        await wait_until(True)
        backoff = Backoff(BACK_OFF_S_MIN, BACK_OFF_S_MAX)
        while is_due():
            logger.info("task %s is asked to hand its primary role over", name)
            if not (problem := await run()):
                with trio.move_on_after(EFFECT_S_MAX):
                    await wait_until(False)
            if is_due():
                logger.warning("task %s: its hand_over command failed: %s", name, problem or NO_EFFECT)
                note(problem or NO_EFFECT)
                with trio.move_on_after(backoff.delay):
                    await wait_until(False)
                backoff.increase()
        note("")
