"""Restarts a background loop after an error, so that the daemon keeps running.

Use it for loops whose brief absence does not harm running containers. For loops that manage containers, volumes or
Raft, restarting the whole process is safer after an unexpected error.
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
STEADY_S = 120.0  # after this long without an error, earlier errors are forgotten

_failing: dict[str, tuple[float, str]] = {}  # by loop name: the time of the first error, and the last error


async def keep_running(name: str, run: Callable[[], Awaitable[None]]) -> None:
    """Calls `run` again after each error, until it returns or is cancelled."""
    first_error_s = 0.0
    backoff = Backoff(BACK_OFF_S_MIN, BACK_OFF_S_MAX)
    last_message = ""

    async def forget_errors() -> None:
        nonlocal last_message
        await trio.sleep(STEADY_S)
        last_message = ""
        backoff.reset()
        _failing.pop(name, None)

    try:
        while True:
            try:
                async with trio.open_nursery() as nursery:
                    if last_message:
                        nursery.start_soon(forget_errors)
                    await run()
                    nursery.cancel_scope.cancel()
                return
            except* Exception as error:  # `except*` also catches errors that are grouped with a cancellation
                message = kind_and_place(error)
                if last_message:
                    _failing[name] = first_error_s, message
                else:
                    first_error_s = trio.current_time()
                if message != last_message:
                    logger.exception("%s: %s; starting it again", name, message)
                last_message = message
            await trio.sleep(backoff.next())
    finally:
        _failing.pop(name, None)


def failing_loops() -> list[tuple[str, float, str]]:
    """Lists the loops that failed again after a restart: name, seconds since the first error, and last error."""
    return [(name, trio.current_time() - since_s, message) for name, (since_s, message) in sorted(_failing.items())]


def innermost(error: BaseException) -> BaseException:
    """Returns the first error of a group, however deeply it is nested."""
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    return error


def kind_and_place(error: BaseException) -> str:
    """Describes an unexpected error by its type and source line, because its text may hold secrets."""
    first_error = innermost(error)
    frame = traceback.extract_tb(first_error.__traceback__ or error.__traceback__)[-1]
    return f"{type(first_error).__name__} in {Path(frame.filename).name}, line {frame.lineno}"
