"""Runs the leader's loops: each survives any error, backs off, and shows in `fairway doctor` while it fails."""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import TypeVar

import trio
from google.protobuf.message import Message

from daemon.node.errors import Refused
from daemon.node.process.watchdog import watched
from proto.process import ticker
from proto.process.background_loops import innermost, kind_and_place
from proto.process.backoff import Backoff
from proto.process.fault_boundary import FaultBoundary, RoundFaultBoundary
from raft.errors import NotServed
from raft.store import Store
from raft.watch import ChangeBatch

logger = logging.getLogger(__name__)

M = TypeVar("M", bound=Message)

BACK_OFF_S_MIN = 0.1
BACK_OFF_S_MAX = 5.0
CLOSE_POLL_S = 0.25  # the short interval between rounds of a loop that is waiting for hosts
PAUSE_S_MIN = 0.02  # between rounds, so that changes are handled in batches
PAUSE_S_MAX = 1.0  # the longest pause that `share_max` imposes after a round


@dataclass(frozen=True)
class Loop:
    """Describes a loop. `work` runs one round, and returns the seconds until the next or None to use `every_s`."""

    name: str
    every_s: float
    work: Callable[[], Awaitable[float | None]]
    wakes: Callable[[ChangeBatch], bool] | None = None  # matches the store changes that trigger a round
    settle_s: float = 0.0  # the delay between such a change and the round
    share_max: float = 1.0  # the largest fraction of time spent in rounds
    vital: bool = False  # the daemon is restarted if a round hangs (daemon/node/process/watchdog.py)
    needed: Callable[[Store], bool] | None = None  # while this is false, there is no further round
    boundary: RoundFaultBoundary | None = None  # catches and publishes errors in the planning of single objects
    # `work` may stop before it has visited every object, so it calls `boundary.end_round` itself.
    partial_rounds: bool = False


def changes_to(*tables: str) -> Callable[[ChangeBatch], bool]:
    """Returns a `Loop.wakes` predicate that matches changes to these tables."""
    return lambda batch: any(change.table in tables for change in batch.changes)


def any_of(kind: type[M], matches: Callable[[M], bool]) -> Callable[[Store], bool]:
    """Returns a `Loop.needed` predicate that is true if any object matches. `matches` is as for `Table.where`."""
    return lambda store: bool(store.table(kind).where(matches))


async def for_each(
    store: Store,
    kind: type[M],
    run: Callable[[M], Awaitable[None]],
    *,
    wakes: Callable[[ChangeBatch], bool],
    chosen: Callable[[M], bool] = lambda _: True,
    on_change: Callable[[], Awaitable[None]] | None = None,
) -> None:
    """Runs a task for each chosen object until that is removed, so that a slow one delays no other. Returns when there
    is none. `on_change` is called at first and after each change for which `wakes` is true."""
    running: dict[str, trio.CancelScope] = {}

    async def run_until_removed(stored: M, scope: trio.CancelScope) -> None:
        with scope:
            await run(stored)

    async with store.watch() as batches, trio.open_nursery() as nursery:
        while True:
            if on_change is not None:
                await on_change()
            selected = {key: stored for key, stored in store.table(kind).by_id().items() if chosen(stored)}
            for key in sorted(running.keys() - selected.keys()):
                running.pop(key).cancel()
            for key in sorted(selected.keys() - running.keys()):
                running[key] = trio.CancelScope()
                nursery.start_soon(run_until_removed, selected[key], running[key])
            if not running:
                return
            async for batch in batches:
                if batch.resync or wakes(batch):
                    break


@dataclass(frozen=True)
class Failure:
    """Describes a loop whose last round failed. `error` contains no stored values, which could be secret."""

    since_unix_ms: int
    error: str


@dataclass
class _Trigger:
    """Notes whether a change has concerned a loop since its last round began."""

    wakes: Callable[[ChangeBatch], bool] | None
    changed: trio.Event = field(default_factory=trio.Event)

    def note(self, batch: ChangeBatch) -> None:
        if self.wakes is not None and not self.changed.is_set() and (batch.resync or self.wakes(batch)):
            self.changed.set()


class Loops:
    """Runs loops. `failing` holds each failing loop by name, until one of its rounds succeeds."""

    def __init__(self, store: Store, now_unix_ms: Callable[[], int], is_behind: Callable[[], bool] = bool) -> None:
        self.failing: dict[str, Failure] = {}
        self.boundaries: list[FaultBoundary] = []
        self._store = store
        self._now_unix_ms = now_unix_ms
        self._is_behind = is_behind

    async def run(self, *loops: Loop) -> None:
        """Runs the loops until cancelled. One task watches the store for all of them."""
        triggers = [_Trigger(loop.wakes) for loop in loops]
        async with self._store.watch() as batches, trio.open_nursery() as nursery:
            for loop, trigger in zip(loops, triggers, strict=True):
                nursery.start_soon(self._run_rounds, loop, trigger)
            async for batch in batches:
                for trigger in triggers:
                    trigger.note(batch)

    async def _run_rounds(self, loop: Loop, trigger: _Trigger) -> None:
        if loop.boundary is not None:
            loop.boundary.reset()  # drops the faults of an earlier term
            self.boundaries.append(loop.boundary)
        backoff = Backoff(BACK_OFF_S_MIN, BACK_OFF_S_MAX)
        while True:
            trigger.changed = trio.Event()
            began_s = trio.current_time()
            try:
                with watched(loop.name) if loop.vital else contextlib.nullcontext():
                    wait_s = await loop.work()
                is_idle = loop.needed is not None and not loop.needed(self._store)
            except Exception as error:
                self._record_failure(loop.name, error)
                await trio.sleep(backoff.next())
                continue
            if self.failing.pop(loop.name, None) is not None:
                logger.info("%s: works again", loop.name)
            backoff.reset()
            if loop.boundary is not None and not loop.partial_rounds:
                loop.boundary.end_round()
            if is_idle:
                if loop.boundary is not None:
                    loop.boundary.reset()
                await self._until_needed(loop)
                continue
            earliest_s = self._earliest_round_s(loop, began_s)
            with trio.move_on_at(ticker.next_tick(loop.every_s) if wait_s is None else trio.current_time() + wait_s):
                await trigger.changed.wait()
                await trio.sleep(loop.settle_s)
            if earliest_s > trio.current_time():
                await trio.sleep_until(earliest_s)

    def _earliest_round_s(self, loop: Loop, began_s: float) -> float:
        """Returns when the next round may begin. An overloaded leader also pauses after a long round, so that it
        accepts hosts' connections and reads their reports before it plans again."""
        took_s = trio.current_time() - began_s
        period_s_max = PAUSE_S_MAX + (took_s if self._is_behind() else 0.0)
        return began_s + min(max(took_s / loop.share_max, PAUSE_S_MIN), period_s_max)

    async def _until_needed(self, loop: Loop) -> None:
        assert loop.needed is not None
        with contextlib.suppress(Exception):  # the next round hits the same error, and reports it
            while True:
                await self._store.changed(self._store.revision)
                await ticker.sleep(loop.every_s)
                if loop.needed(self._store):
                    return

    def _record_failure(self, name: str, error: Exception) -> None:
        message, expected = _describe_error(error)
        previous_failure = self.failing.get(name)
        if previous_failure is None or previous_failure.error != message:
            logger.warning("%s: %s", name, message, exc_info=None if expected else error)
        self.failing[name] = Failure(
            previous_failure.since_unix_ms if previous_failure is not None else self._now_unix_ms(), message
        )


def _describe_error(error: Exception) -> tuple[str, bool]:
    """Returns a message for the error, and whether it is expected in normal operation. The text of an unexpected
    error may hold secrets, so only its type and location are given."""
    cause = innermost(error)
    if isinstance(cause, Refused | NotServed):
        return str(cause), True
    if isinstance(cause, trio.TooSlowError):
        return "it took too long", True
    return kind_and_place(error), False
