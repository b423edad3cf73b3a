"""Schedules work on task interfaces: a few at a time, one per task, and none while all interfaces are being checked.

Creating an interface takes 3 ms of CPU, so concurrency gains nothing there. Removing one waits 30 ms for the kernel
(RCU), which should delay neither other removals nor new tasks.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Collection
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import TypeVar

import trio

from net.tasks.interfaces import TaskInterfaces
from proto.process.signals import Signal

AT_ONCE_MAX = 4
T = TypeVar("T")


class TaskNetworks:
    """Runs work on `TaskInterfaces` in worker threads. Each running call has its own netlink socket."""

    def __init__(self, run_folder: Path, prefix: str) -> None:
        self._run_folder = run_folder
        self._prefix = prefix
        self._permits = trio.Semaphore(AT_ONCE_MAX, max_value=AT_ONCE_MAX)
        self._idle_interfaces: list[TaskInterfaces] = []
        self._all_permits_lock = trio.Lock()
        self._task_locks: dict[str, trio.Lock] = {}
        self._admitted: Collection[str] = ()
        self._admission = Signal()

    def close(self) -> None:
        """Closes the idle netlink sockets. Idempotent, and the object stays usable."""
        while self._idle_interfaces:
            self._idle_interfaces.pop().close()

    def admit(self, task_ids: Collection[str]) -> None:
        """Records the complete set of tasks that this host's firewall now lets others reach."""
        self._admitted = task_ids
        self._admission.set()

    async def admitted(self, task_id: str) -> None:
        """Waits until the firewall lets others reach the task."""
        while task_id not in self._admitted:
            await self._admission.next.wait()

    async def with_one(self, task_id: str, work: Callable[[TaskInterfaces], T]) -> T:
        """Runs work that concerns one task, and propagates its errors."""
        async with self._lock_task(task_id), self._permits:
            return await self._run(work)

    async def with_all(self, work: Callable[[TaskInterfaces], T]) -> T:
        """Runs work that concerns all tasks, while nothing else runs."""
        # Without the lock, two callers that each hold some permits would deadlock.
        async with self._all_permits_lock, AsyncExitStack() as permits:
            for _ in range(AT_ONCE_MAX):
                await permits.enter_async_context(self._permits)
            return await self._run(work)

    @asynccontextmanager
    async def _lock_task(self, task_id: str) -> AsyncIterator[None]:
        lock = self._task_locks.setdefault(task_id, trio.Lock())
        try:
            async with lock:
                yield
        finally:
            statistics = lock.statistics()
            if not statistics.locked and not statistics.tasks_waiting:
                self._task_locks.pop(task_id, None)

    async def _run(self, work: Callable[[TaskInterfaces], T]) -> T:
        interfaces = (
            self._idle_interfaces.pop() if self._idle_interfaces else TaskInterfaces(self._run_folder, self._prefix)
        )
        try:
            return await trio.to_thread.run_sync(work, interfaces)
        finally:
            self._idle_interfaces.append(interfaces)
