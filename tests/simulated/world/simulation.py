"""Simulated time and processes. Trio runs as a guest of the calling thread, one step at a time.

Time passes only while the caller waits (`sleep`, `wait`, `call`), and only when no task can run: it then jumps to the
next deadline. The seed decides the order of tasks and everything that would be random.
"""

from __future__ import annotations

import contextlib
import contextvars
import hashlib
import heapq
import itertools
import logging
import math
import os
import random
import socket
import subprocess
from collections import deque
from collections.abc import Awaitable, Callable, Iterable, Iterator
from typing import Any, TypeVar
from unittest import mock

import outcome
import trio
from cryptography.hazmat.primitives.asymmetric import ec
from trio._core import _run as trio_run  # trio has no public way to seed its scheduler or to hold a task back

T = TypeVar("T")

WAIT_S_MAX = 120.0
STEPS_WITHOUT_TIME_MAX = 200_000  # more is a loop that never waits
THREAD_CALL_S = (0.0001, 0.002)
UNWIND_S_MAX = 600.0

_trio_sleep_until = trio.sleep_until
_process: contextvars.ContextVar[Process | None] = contextvars.ContextVar("process", default=None)


def current_process() -> Process | None:
    """Of the task that runs; None in the test's own code."""
    return _process.get()


def as_lines(events: Iterable[tuple[float, str, str]]) -> list[str]:
    return [f"{at_s:9.4f} {who:<10} {what}" for at_s, who, what in events]


class Stuck(AssertionError):
    """What was waited for did not happen in simulated time."""


class Process:
    """Trio tasks that are frozen and killed together. After `kill` none of them runs again, not even its `finally`."""

    def __init__(self, simulation: Simulation, name: str) -> None:
        self.name = name
        self.alive = True
        self.frozen = False
        self.error: BaseException | None = None  # that ended it
        self.context = contextvars.Context()
        self.context.run(_process.set, self)
        self.held: list[trio.lowlevel.Task] = []  # could run, if it were not frozen
        self._simulation = simulation
        self._at_exit: list[Callable[[], object]] = []
        self._threads: list[Process] = []
        self._stopped = False
        self._stalls = 0

    def start(self, main: Callable[[], Awaitable[object]]) -> None:
        """The process ends when `main` does."""

        async def run() -> None:
            try:
                await main()
            except Exception as error:
                self.error = error
                if self.alive and not self._simulation.ending:
                    self._simulation.fail(f"{self.name} crashed", error)
            self._simulation.later(0, self.kill)

        self.context.run(self._simulation.nursery.start_soon, run)

    def at_exit(self, close: Callable[[], object]) -> None:
        """For what a kernel does when a process ends: it closes files and sockets."""
        self._at_exit.append(close)

    def new_thread(self) -> Process:
        """It is frozen, thawed and killed with this process, but stalls separately."""
        thread = self._simulation.process(self.name)
        thread.context = self.context.copy()
        thread.context.run(_process.set, thread)
        self._threads.append(thread)
        self.at_exit(thread.kill)
        return thread

    def freeze(self) -> None:
        self._stop(True)

    def thaw(self) -> None:
        self._stop(False)

    def stall(self, seconds: float) -> None:
        """As a blocking call: its own tasks wait, and its threads run on."""

        def count(step: int) -> None:
            self._stalls += step
            self._hold_or_release()

        count(1)
        self._simulation.later(seconds, lambda: count(-1))

    def _stop(self, stopped: bool) -> None:
        self._stopped = stopped
        self._hold_or_release()
        for thread in self._threads:
            thread._stop(stopped)

    def _hold_or_release(self) -> None:
        self.frozen = (self._stopped or self._stalls > 0 or not self.alive) and not self._simulation.unwinding
        if self.frozen:
            self._simulation.hold_back()
        else:
            self._simulation.release(self)

    def kill(self) -> None:
        if self.alive:
            self.alive = False
            self.freeze()
            while self._at_exit:
                self._at_exit.pop()()


class _Runnable(deque[trio.lowlevel.Task]):
    """Trio's queue of tasks that can run, without those of frozen processes."""

    def append(self, task: trio.lowlevel.Task) -> None:
        process = task.context.get(_process)
        if process is not None and process.frozen:
            process.held.append(task)
        else:
            super().append(task)


class _Time(trio.abc.Clock):
    now_s = 0.0

    def start_clock(self) -> None:
        pass

    def current_time(self) -> float:
        return self.now_s

    def deadline_to_sleep_time(self, deadline: float) -> float:
        return 0.0


class Simulation:
    """Made by `simulated`. `trace` has what happened, `problems` what must not have: the first one ends any wait."""

    def __init__(self, seed: int) -> None:
        self.seed = seed
        self.client_programs: set[str] = set()  # real ones that may run on the operator's files, such as git
        self.trace: list[tuple[float, str, str]] = []
        self.problems: list[str] = []
        self.ending = False
        self.unwinding = False
        self.nursery: trio.Nursery
        self._cause: BaseException | None = None
        self._raised = 0
        self._time = _Time()
        self._timers: list[tuple[float, int, Callable[[], object]]] = []
        self._order = itertools.count()
        self._processes: list[Process] = []
        self._steps: deque[Callable[[], object]] = deque()
        self._steps_without_time = 0
        self._released_s = -math.inf
        self._threads = self.random("threads")
        self._outcome: outcome.Outcome[None] | None = None

    @property
    def now_s(self) -> float:
        """Since the start; also what `trio.current_time` says."""
        return self._time.now_s

    def random(self, purpose: str) -> random.Random:
        """A new stream of the seed, so that one part's draws do not shift another's."""
        return random.Random(f"{self.seed}/{purpose}")

    def process(self, name: str) -> Process:
        self._processes.append(Process(self, name))
        return self._processes[-1]

    def start(self, function: Callable[..., Awaitable[object]], *arguments: Any) -> None:
        """Runs a trio function in the background, outside any process. An error in it is a problem."""

        async def run() -> None:
            try:
                await function(*arguments)
            except Exception as error:
                self.fail(f"{getattr(function, '__qualname__', function)} failed", error)

        contextvars.Context().run(self.nursery.start_soon, run)

    def later(self, seconds: float, act: Callable[[], object]) -> None:
        """Calls `act` between two steps, outside any task and process. Far cheaper than a task that sleeps."""
        heapq.heappush(self._timers, (self._time.now_s + seconds, next(self._order), act))

    def note(self, who: str, what: str) -> None:
        """Adds to the trace. Leave out what differs between two runs of a seed, such as paths and keys."""
        self.trace.append((self._time.now_s, who, what))

    def fail(self, problem: str, cause: BaseException | None = None) -> None:
        if not self.ending:
            self.note("PROBLEM", problem if cause is None else f"{problem}: {cause!r}")
            self.problems.append(f"at {self.now_s:.3f} s: {problem}")
            self._cause = self._cause or cause

    def lines(self) -> list[str]:
        return as_lines(self.trace)

    def digest(self) -> str:
        return hashlib.sha256("\n".join(self.lines()).encode()).hexdigest()[:16]

    # ---- letting time pass ----------------------------------------------------------------------------

    def sleep(self, seconds: float) -> None:
        until_s = self.now_s + seconds
        while self._step(until_s):
            pass

    def wait(self, condition: Callable[[], object], what: str, seconds_max: float = WAIT_S_MAX) -> float:
        """Seconds until `condition` held. It is tried whenever time is about to pass, so it must be cheap."""
        began_s = self.now_s
        while not condition():
            if not self._step(began_s + seconds_max) and not condition():
                raise Stuck(f"not within {seconds_max:g} simulated seconds: {what}")
        return self.now_s - began_s

    def call(self, function: Callable[..., Awaitable[T]], *arguments: Any, seconds_max: float = WAIT_S_MAX) -> T:
        """Runs a trio function to its end."""
        results: list[outcome.Outcome[T]] = []

        async def run() -> None:
            results.append(await outcome.acapture(function, *arguments))

        self.nursery.start_soon(run)
        self.wait(lambda: results, f"{function} returns", seconds_max)
        return results[0].unwrap()

    def _step(self, until_s: float) -> bool:
        """Runs all that is due at the next instant. False: nothing is due before `until_s`."""
        assert not trio.lowlevel.in_trio_task(), "a task must await; only the test's own code lets time pass"
        runner, timers, time = self._runner, self._timers, self._time
        if not runner.runq and not runner.entry_queue.size():
            due_s = min(runner.deadlines.next_deadline(), timers[0][0] if timers else math.inf)
            if due_s > time.now_s:
                self._steps_without_time = 0
            if due_s > until_s:
                time.now_s = max(time.now_s, until_s)
                self._raise_problems()
                return False
            time.now_s = max(time.now_s, due_s)
        while self._outcome is None:
            while timers and timers[0][0] <= time.now_s:
                heapq.heappop(timers)[2]()
            # Most timers deliver a message that wakes no task, and a step of trio costs more than they do.
            if runner.runq or runner.entry_queue.size() or runner.deadlines.next_deadline() <= time.now_s:
                self._steps.popleft()()
            self._steps_without_time += 1
            if self._steps_without_time > STEPS_WITHOUT_TIME_MAX:
                self._steps_without_time = 0
                raise Stuck(f"time stands still: {[task.name for task in runner.runq]} never wait")
            if not runner.runq:
                break
        if self._outcome is not None and not self.ending:
            self._outcome.unwrap()
        self._raise_problems()
        return True

    def _raise_problems(self) -> None:
        if len(self.problems) > self._raised:
            self._raised = len(self.problems)
            raise AssertionError(f"seed {self.seed}: " + "; ".join(self.problems)) from self._cause

    # ---- for processes --------------------------------------------------------------------------------

    def hold_back(self) -> None:
        assert not trio.lowlevel.in_trio_task(), "freeze and kill between two steps: use Simulation.later"
        waiting = list(self._runner.runq)
        self._runner.runq.clear()
        for task in waiting:
            self._runner.runq.append(task)

    def held_back_since(self, since_s: float) -> bool:
        """Whether a living process or thread was frozen or stalled at any time since then."""
        return self._released_s >= since_s or any(each.alive and each.frozen for each in self._processes)

    def release(self, process: Process) -> None:
        self._released_s = self.now_s
        self._runner.runq.extend(process.held)
        process.held.clear()

    async def _in_thread(
        self,
        function: Callable[..., T],
        *arguments: Any,
        abandon_on_cancel: bool = False,
        limiter: trio.CapacityLimiter | None = None,
        thread_name: str | None = None,
    ) -> T:
        """Stands for `trio.to_thread.run_sync`: the call takes a moment, in which other tasks run."""
        await trio.lowlevel.checkpoint_if_cancelled()
        task = trio.lowlevel.current_task()
        async with limiter or contextlib.nullcontext():
            self.later(self._threads.uniform(*THREAD_CALL_S), lambda: trio.lowlevel.reschedule(task))
            await trio.lowlevel.wait_task_rescheduled(lambda _: trio.lowlevel.Abort.FAILED)
            return function(*arguments)

    async def _sleep_until(self, deadline_s: float) -> None:
        """Stands for `trio.sleep_until`, which costs a cancel scope and an exception for each sleep."""
        if not self.now_s < deadline_s < math.inf:
            await _trio_sleep_until(deadline_s)
            return
        sleeping = [trio.lowlevel.current_task()]

        def wake() -> None:
            if sleeping:
                trio.lowlevel.reschedule(sleeping.pop())

        def abort(_: object) -> trio.lowlevel.Abort:
            sleeping.clear()
            return trio.lowlevel.Abort.SUCCEEDED

        heapq.heappush(self._timers, (deadline_s, next(self._order), wake))
        await trio.lowlevel.wait_task_rescheduled(abort)
        await trio.lowlevel.checkpoint_if_cancelled()  # as in trio, a cancellation at the same instant wins

    # ---- beginning and end ----------------------------------------------------------------------------

    def _begin(self) -> None:
        async def main() -> None:
            async with trio.open_nursery() as self.nursery:
                await trio.sleep_forever()

        def done(result: outcome.Outcome[None]) -> None:
            self._outcome = result

        trio.lowlevel.start_guest_run(
            main,
            run_sync_soon_threadsafe=self._steps.append,
            done_callback=done,
            host_uses_signal_set_wakeup_fd=True,
            restrict_keyboard_interrupt_to_checkpoints=False,
            clock=self._time,
        )
        self._runner = trio_run.GLOBAL_RUN_CONTEXT.runner
        self._runner.runq = _Runnable(self._runner.runq)
        self.wait(lambda: hasattr(self, "nursery"), "trio starts")

    def _end(self) -> None:
        """Trio ends only when all tasks have, so those of killed processes are unwound now."""
        self.ending, self.unwinding, self._raised = True, True, len(self.problems)
        self.nursery.cancel_scope.cancel()
        for process in self._processes:
            process.thaw()
        logging.disable()  # killed processes find their files closed
        try:
            self.wait(lambda: self._outcome, "all tasks end", UNWIND_S_MAX)
        finally:
            logging.disable(logging.NOTSET)
        for process in self._processes:
            process.alive = False
            while process._at_exit:
                process._at_exit.pop()()


def _refuse_network(host: object, *_: object, **__: object) -> None:
    raise NotImplementedError(f"a simulation must not reach {host} through this machine's network")


def _start_program(
    start: Callable[..., None],
    allowed: set[str],
    popen: subprocess.Popen[bytes],
    arguments: Any,
    *more: Any,
    **keys: Any,
) -> None:
    if not (isinstance(arguments, list) and arguments[0] in allowed):
        raise NotImplementedError(f"a simulation starts no real program: {arguments}")
    start(popen, arguments, *more, **keys)


@contextlib.contextmanager
def simulated(seed: int) -> Iterator[Simulation]:
    """One at a time in a process. For as long as it lasts, randomness is the seed's and no thread call has a thread."""
    simulation = Simulation(seed)
    entropy, before = simulation.random("entropy").randbytes, random.getstate()
    start = subprocess.Popen.__init__
    replaced = (
        (trio_run, "_ALLOW_DETERMINISTIC_SCHEDULING", True),
        (trio_run, "_r", simulation.random("scheduler")),
        (trio.to_thread, "run_sync", simulation._in_thread),
        (trio, "sleep_until", simulation._sleep_until),
        (trio._timeouts, "sleep_until", simulation._sleep_until),  # for trio.sleep
        (trio._path, "run_sync", simulation._in_thread),
        (os, "urandom", entropy),
        (random, "_urandom", entropy),
        (ec, "generate_private_key", lambda curve: ec.derive_private_key(1 + int.from_bytes(entropy(31)), curve)),
        (os, "fsync", lambda _: None),
        (os, "chown", lambda *_, **__: None),  # it needs root, so the owners of files are not simulated
        (os, "fchown", lambda *_: None),
        (
            subprocess.Popen,
            "__init__",
            lambda *given, **keys: _start_program(start, simulation.client_programs, *given, **keys),
        ),
        (socket, "getaddrinfo", _refuse_network),
        (trio.socket, "getaddrinfo", _refuse_network),
        (trio, "open_tcp_stream", _refuse_network),
    )
    with contextlib.ExitStack() as stack:
        for owner, name, value in replaced:
            stack.enter_context(mock.patch.object(owner, name, value))
        stack.callback(random.setstate, before)
        random.seed(seed)
        simulation._begin()
        stack.callback(simulation._end)
        yield simulation
        simulation.sleep(0)  # raises what has gone wrong since the last wait
