"""Presents the cluster's problems in the lists and the overview. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from functools import cached_property
from typing import Any

from daemon.monitoring.alerts.states import is_open
from daemon.monitoring.health.listing import VisibleProblems
from daemon.monitoring.health.problems import Health, Key, Problem, key_of
from daemon.state.tenants import app_of
from proto import objects_pb2 as objects
from proto.alerts_pb2 import HEALTH_STATE_HEALTHY, Alert, HealthState
from proto.summaries_pb2 import Problem as Entry
from raft.store import Store
from spec import alerts as names

_KINDS = {
    names.HOST_DOWN: Entry.KIND_NODE_DOWN,
    names.HOST_SILENT: Entry.KIND_NODE_DOWN,
    names.HOST_UNHEALTHY: Entry.KIND_NODE_UNFIT,
    names.BELOW_REPLICAS: Entry.KIND_BELOW_REPLICAS,
    names.ROLLOUT_STUCK: Entry.KIND_ROLLOUT_STUCK,
    names.JOB_FAILED: Entry.KIND_JOB_FAILED,
}
# The kinds of objects that have rows in the lists.
_TYPES_WITH_ROWS = (objects.Node, objects.Service, objects.Volume)


class RowProblems:
    """Gives each row of one caller's lists its state and its worst problem."""

    def __init__(self, store: Store, health: Health) -> None:
        self._store = store
        self._health = health
        self._visible = VisibleProblems(store, health)

    def state(self, subjects: Iterable[Any]) -> HealthState.ValueType:
        problems = (problem for subject in subjects for problem in self._health.of(subject.meta.id))
        return max((problem.state for problem in problems), default=HEALTH_STATE_HEALTHY)

    def worst(self, subject: Any) -> Problem | None:
        """Returns the subject's worst visible problem.

        `subject` must be one that the caller sees. Tasks that are still starting do not count as a problem.
        """
        return next(filter(self._is_shown, self._health.of(subject.meta.id)), None)

    def of_overview(self) -> Iterator[Problem]:
        """Yields the worst problem of each host, service and volume.

        For other kinds of objects, it yields each problem that is not caused by another problem.
        """
        for subject_id, (first, *_) in self._health.by_subject.items():
            if not isinstance(first.subject, _TYPES_WITH_ROWS):
                yield from (problem for problem in self._visible.of(subject_id) if not self._has_cause(problem))
            elif self._store.get(type(first.subject), subject_id) and (worst := self.worst(first.subject)):
                yield worst

    def since_unix_ms(self, problem: Problem) -> int:
        """Returns when the problem began, or 0.

        The alert's start counts too, because the first tasks that failed may have been deleted from the store.
        """
        times = (problem.since_unix_ms, self._alert_times.get(problem.key, 0))
        return min(filter(None, times), default=0)

    @cached_property
    def _alert_times(self) -> dict[Key, int]:
        alerts = self._store.table(Alert)
        return {key_of(alert): alert.since_unix_ms for alert in alerts if is_open(alert)}

    def entry(self, problem: Problem) -> Entry:
        subject = problem.subject
        task = problem.task or objects.Task()
        return Entry(
            kind=kind_of(problem),
            id=subject.meta.id,
            name=subject.meta.name,
            tenant=problem.tenant,
            app=app_of(subject),
            message=problem.one_line_reason,
            since_unix_ms=self.since_unix_ms(problem),
            task_id=task.meta.id,
            task_name=task.meta.name,
            current=self._visible.with_causes(problem) if self._visible.without_causes(problem) else None,
        )

    def _is_shown(self, problem: Problem) -> bool:
        """Returns whether the caller is shown the problem.

        Whoever sees a host also sees that it is down, but not its other problems.
        """
        is_visible = kind_of(problem) == Entry.KIND_NODE_DOWN or self._visible.without_causes(problem) is not None
        return is_visible and not problem.starting

    def _has_cause(self, problem: Problem) -> bool:
        return bool(self._visible.with_causes(problem).causes)


def kind_of(problem: Problem) -> Entry.Kind.ValueType:
    if isinstance(problem.subject, objects.Volume):
        return Entry.KIND_VOLUME
    kind = _KINDS.get(problem.name, Entry.KIND_OTHER)
    return Entry.KIND_SERVICE_DOWN if kind == Entry.KIND_BELOW_REPLICAS and problem.critical else kind
