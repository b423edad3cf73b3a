"""Speeds up trio's guest mode: the asyncio host loop waits directly on trio's epoll descriptor and next deadline.

By default a guest hands every wait to a thread, which costs two thread switches and four system calls. Trio has no
public way to avoid that. If its internals are not as expected, this module falls back to the default.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any

import outcome
import sniffio
import trio

STEPS_AT_ONCE_MAX = 4  # how many steps trio's scheduler may take before asyncio has its turn


def schedule(tick: Callable[[], object]) -> None:
    """Takes over the guest run at its first tick. Pass it to `start_guest_run` as `run_sync_soon_not_threadsafe`."""
    loop = asyncio.get_running_loop()
    try:
        guest = _Guest(loop, tick)
    except AttributeError:
        loop.call_soon(tick)
    else:
        guest.start()


class _Guest:
    """Replaces `GuestState.guest_tick` (trio/_core/_run.py)."""

    def __init__(self, loop: asyncio.AbstractEventLoop, tick: Any) -> None:
        state = tick.__self__
        self._loop = loop
        self._runner = state.runner
        self._done_callback = state.done_callback
        self._step = state.unrolled_run_gen.send
        self._events = state.runner.io_manager.get_events
        self._descriptor = state.runner.io_manager._epoll.fileno()
        if not state.runner.guest_tick_scheduled or not state.unrolled_run_gen.gi_suspended:
            raise AttributeError("this trio begins a guest run in another way")
        self._next_tick: asyncio.Handle | None = None

    def start(self) -> None:
        self._loop.add_reader(self._descriptor, self._tick)
        self._next_tick = self._loop.call_soon(self._tick)

    def _tick(self) -> None:
        assert self._next_tick is not None
        self._next_tick.cancel()
        self._runner.guest_tick_scheduled = True
        library = sniffio.thread_local.name
        sniffio.thread_local.name = "trio"
        try:
            for _ in range(STEPS_AT_ONCE_MAX):
                pause_s = self._step(self._events(0))
                if pause_s > 0:
                    # From now on, trio makes its descriptor readable when asyncio wakes one of its tasks.
                    self._runner.guest_tick_scheduled = False
                    self._next_tick = self._loop.call_later(pause_s, self._tick)
                    return
            self._next_tick = self._loop.call_soon(self._tick)
        except StopIteration:
            self._end(self._runner.main_task_outcome)
        except (trio.TrioInternalError, OSError) as error:
            self._end(outcome.Error(error))
        finally:
            sniffio.thread_local.name = library

    def _end(self, result: outcome.Outcome[Any]) -> None:
        self._loop.remove_reader(self._descriptor)
        self._done_callback(result)
