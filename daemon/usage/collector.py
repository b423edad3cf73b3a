"""Samples what this host, its tasks and its volumes use, for metrics, history and alerts."""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence

import trio

from daemon.host.counters import HostCounters
from daemon.host.system import System
from daemon.host.view import HostView
from daemon.state.services import is_job
from daemon.usage.samples import Slot, TaskSample, UsageSample, VolumeSample, host_rates, task_rates
from proto import objects_pb2 as objects
from proto.process import beat, clock
from runtime.cgroups import Groups
from runtime.inside.usage import Counters, Traffic, read_counters

logger = logging.getLogger(__name__)

INTERVAL_S = 15.0
RATE_S_MIN = 1.0  # over a shorter time, the start of a container would look like a peak
_ALIVE = (objects.TASK_STATE_RUNNING, objects.TASK_STATE_STOPPING)
_ENDED = (objects.TASK_STATE_EXITED, objects.TASK_STATE_FAILED)
_AT_START = Counters(network=Traffic())

Listener = Callable[[UsageSample], None]


class UsageCollector:
    """One per host. `latest` is None until the first sample."""

    def __init__(
        self, view: HostView, groups: Groups, system: System, volumes: Callable[[], Awaitable[list[VolumeSample]]]
    ) -> None:
        self.latest: UsageSample | None = None
        self._view = view
        self._groups = groups
        self._system = system
        self._volumes = volumes
        self._listeners: list[Listener] = []
        self._sampled = trio.Event()
        self._began_unix_ms = clock.unix_ms()
        self._oom_kills_seen: dict[str, int] = {}  # by task id
        self._oom_kills: Counter[Slot] = Counter()
        self._restarts: Counter[Slot] = Counter()
        view.status_watchers.append(self._status_changes)

    def subscribe(self, listener: Listener) -> None:
        """`listener` gets every sample, on the event loop: it must be quick."""
        self._listeners.append(listener)

    async def next_sample(self) -> UsageSample:
        await self._sampled.wait()
        assert self.latest is not None
        return self.latest

    async def run(self) -> None:
        """Until cancelled."""
        while True:
            self.latest = sample = await self._sample()
            self._sampled.set()
            self._sampled = trio.Event()
            for listener in self._listeners:
                try:
                    listener(sample)
                except Exception:  # the others still need their samples
                    logger.exception("a sample of this host's usage could not be processed")
            await beat.sleep(INTERVAL_S)

    async def _sample(self) -> UsageSample:
        volumes = await self._volumes()
        running = [task for task in self._view.tasks if task.status.state in _ALIVE]
        wanted = [(task.meta.id, 0 if task.spec.container.host_network else task.status.pid) for task in running]
        host, found, now_s, unix_ms = await trio.to_thread.run_sync(self._read, wanted)
        before = self.latest
        seconds = now_s - before.monotonic_s if before is not None else 0.0
        earlier = {each.task_id: each.counters for each in before.tasks} if before is not None else {}
        tasks = []
        for task, counters in zip(running, found, strict=True):
            if counters is None:
                continue
            task_id, started_ms = task.meta.id, task.status.started_unix_ms
            if task_id in earlier and seconds > 0:
                rates = task_rates(earlier[task_id], counters, seconds)
            elif unix_ms - started_ms <= 2000 * INTERVAL_S:
                rates = task_rates(_AT_START, counters, max((unix_ms - started_ms) / 1000, RATE_S_MIN))
            else:
                rates = None
            if started_ms < self._began_unix_ms:  # the previous daemon has counted those
                self._oom_kills_seen.setdefault(task_id, counters.oom_kills)
            self._count_oom_kills(task, counters.oom_kills)
            limit = task.spec.resources.cpu_limit_millis / 1000
            tasks.append(TaskSample(task_id, task.service_id, slot_of(task), started_ms, limit, counters, rates))
        known = {task.meta.id for task in self._view.tasks}
        self._oom_kills_seen = {task_id: count for task_id, count in self._oom_kills_seen.items() if task_id in known}
        oom_kills, restarts = self._oom_kills, self._restarts
        self._oom_kills, self._restarts = Counter(), Counter()
        of_host = host_rates(before.host, host, seconds) if before is not None and seconds > 0 else None
        return UsageSample(unix_ms, now_s, host, of_host, tasks, volumes, oom_kills, restarts)

    def _read(self, tasks: Sequence[tuple[str, int]]) -> tuple[HostCounters, list[Counters | None], float, int]:
        found = [read_counters(self._groups, task_id, process_id) for task_id, process_id in tasks]
        return self._system.counters(), found, clock.monotonic_s(), clock.unix_ms()

    def _status_changes(self, task: objects.Task, status: objects.TaskStatus) -> None:
        """A task can start and end between two samples."""
        if status.state not in _ENDED or task.status.state in _ENDED:
            return
        if status.out_of_memory:
            last = read_counters(self._groups, task.meta.id, 0)
            self._count_oom_kills(task, max(last.oom_kills if last is not None else 0, 1))
        succeeded = status.state == objects.TASK_STATE_EXITED and not status.exit_code
        if task.desired == objects.DESIRED_STATE_RUNNING and not (succeeded and is_job(task.spec)):
            self._restarts[slot_of(task)] += 1

    def _count_oom_kills(self, task: objects.Task, total: int) -> None:
        if (new := total - self._oom_kills_seen.get(task.meta.id, 0)) > 0:
            self._oom_kills_seen[task.meta.id] = total
            self._oom_kills[slot_of(task)] += new


def slot_of(task: objects.Task) -> Slot:
    return Slot(task.meta.tenant or "default", task.app, task.service, task.slot)
