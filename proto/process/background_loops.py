"""Restarts a loop that tasks can do without for a moment, so that an error in it does not end the daemon.

Not for the loops that own tasks, volumes or consensus: after an unexpected error there, a new process is safer.
"""

from __future__ import annotations

import logging
import traceback
from collections.abc import Awaitable, Callable
from pathlib import Path

import trio

from proto.process.backoff import Backoff

logger = logging.getLogger(__name__)

BACK_OFF_S_MIN = 0.1
BACK_OFF_S_MAX = 30.0
STEADY_S = 120.0  # without an error, after which the earlier ones are forgotten

_failing: dict[str, tuple[float, str]] = {}  # by name: since when, and the last error


async def keep_running(name: str, run: Callable[[], Awaitable[None]]) -> None:
    """Calls `run` again after each error, until it returns or is cancelled."""
    first_s, backoff, logged = 0.0, Backoff(BACK_OFF_S_MIN, BACK_OFF_S_MAX), ""

    async def forget() -> None:
        nonlocal logged
        await trio.sleep(STEADY_S)
        logged = ""
        backoff.reset()
        _failing.pop(name, None)

    try:
        while True:
            try:
                async with trio.open_nursery() as nursery:
                    if logged:
                        nursery.start_soon(forget)
                    await run()
                    nursery.cancel_scope.cancel()
                return
            except* Exception as error:  # also one that comes in a group with a cancellation
                words = kind_and_place(error)
                if logged:
                    _failing[name] = first_s, words
                else:
                    first_s = trio.current_time()
                if words != logged:
                    logger.exception("%s: %s; starting it again", name, words)
                logged = words
            await trio.sleep(backoff.next())
    finally:
        _failing.pop(name, None)


def failing() -> list[tuple[str, float, str]]:
    """Loops that have failed again after their restart: name, seconds since the first error, the last error."""
    return [(name, trio.current_time() - since_s, words) for name, (since_s, words) in sorted(_failing.items())]


def innermost(error: BaseException) -> BaseException:
    """The first error of a group, however deeply it is nested."""
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    return error


def kind_and_place(error: BaseException) -> str:
    """Of an unexpected error, whose text may hold secrets."""
    first = innermost(error)
    frame = traceback.extract_tb(first.__traceback__ or error.__traceback__)[-1]
    return f"{type(first).__name__} in {Path(frame.filename).name}, line {frame.lineno}"
