"""Tracks the current load of tasks, as their hosts report it."""

from __future__ import annotations

from collections.abc import Callable, Iterable

from proto.host_pb2 import TaskLoad

FRESH_S_MAX = 10.0  # older loads do not count
KEPT_S_MAX = 60.0  # for callers that accept older loads
LOADS_MAX = 100_000


class Loads:
    """Holds the latest reported load of every task, in memory only."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._loads: dict[str, tuple[float, TaskLoad]] = {}

    def take(self, loads: Iterable[TaskLoad]) -> None:
        """Records loads, ignoring new tasks beyond LOADS_MAX."""
        now_s = self._clock()
        for load in loads:
            if load.task_id in self._loads or len(self._loads) < LOADS_MAX:
                self._loads[load.task_id] = (now_s, load)

    def fresh(self, within_s: float = FRESH_S_MAX) -> dict[str, TaskLoad]:
        """Returns the loads no older than `within_s`, by task id, and forgets those older than KEPT_S_MAX."""
        now_s = self._clock()
        self._loads = {task_id: entry for task_id, entry in self._loads.items() if entry[0] >= now_s - KEPT_S_MAX}
        return {task_id: load for task_id, (at_s, load) in self._loads.items() if at_s >= now_s - within_s}
