"""Decides how many tasks an autoscaled service should have. Pure; the caller passes the time.

Each metric recommends ceil(total / target) tasks, and the highest recommendation wins. Within TOLERANCE of the
target nothing changes. Slots with unknown load count as idle when scaling up and as fully loaded when scaling down,
so missing data alone never causes a change. Scaling up is immediate (or waits for `up_stabilisation`) and limited to
GROWTH_FACTOR or GROWTH_TASKS per step. Scaling down goes only to the highest recommendation within `stabilisation`,
and never happens during a rollout. The count always stays within the bounds.

This follows Kubernetes' HorizontalPodAutoscaler:
https://kubernetes.io/docs/tasks/run-application/horizontal-pod-autoscale/#algorithm-details
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Callable, Sequence
from copy import deepcopy
from dataclasses import dataclass, field

from daemon.leader.orchestration.services.autoscale_loads import Load
from proto import objects_pb2 as objects
from spec.formatting import duration_text

TOLERANCE = 0.1
GROWTH_FACTOR = 2
GROWTH_TASKS = 4
STABILISATION_MS_DEFAULT = 300_000
STATUS_INTERVAL_MS_MIN = 10_000  # between two status writes that leave the replica count unchanged
STATUS_REFRESH_MS = 60_000  # the same interval, if only the loads differ
_ROUNDING = 1e-9
Autoscaling = objects.Autoscaling


@dataclass
class History:
    """Holds the recent recommendations for one service, in the leader's memory only."""

    began_ms: int
    recommendations: deque[tuple[int, int]] = field(default_factory=deque)  # (time, task count), oldest first

    def note(self, now_ms: int, tasks: int, keep_ms: int) -> None:
        self.recommendations.append((now_ms, tasks))
        while self.recommendations[0][0] < now_ms - keep_ms:
            self.recommendations.popleft()

    def within(self, now_ms: int, window_ms: int, initial_count: int, choose: Callable[[Sequence[int]], int]) -> int:
        """Applies `choose` to the recommendations in the window, with `initial_count` for times before `began_ms`."""
        counts = [tasks for at_ms, tasks in self.recommendations if at_ms >= now_ms - window_ms]
        if self.began_ms > now_ms - window_ms:
            counts.append(initial_count)
        return choose(counts) if counts else initial_count


@dataclass(frozen=True)
class Recommendation:
    """Recommends a number of tasks; `tasks` is None if no load is known."""

    tasks: int | None
    because: str  # for display


@dataclass(frozen=True)
class Decision:
    """Holds the replica count that the autoscaler has chosen, with the status to show."""

    replicas: int
    state: Autoscaling.State.ValueType
    message: str


def needed_replicas(values: Sequence[float | None], target: float) -> int | None:
    """Returns the number of tasks that a load needs, or None if it is unknown. `values` has one entry per slot."""
    known_values = [value for value in values if value is not None]
    if not known_values or target <= 0:
        return None
    current_count = len(values)
    total = sum(known_values)
    if total > current_count * target * (1 + TOLERANCE):
        return math.ceil(total / target - _ROUNDING)
    total += (current_count - len(known_values)) * target
    if total < current_count * target * (1 - TOLERANCE):
        return max(math.ceil(total / target - _ROUNDING), 1)
    return current_count


def recommend_replicas(loads: Sequence[Load], current_count: int) -> Recommendation:
    """Returns the recommendation of all metrics together. If one is unknown, it is never below the current count."""
    needs = [(needed_replicas(load.values, load.measure.target), load) for load in loads]
    known_needs = [(tasks, load) for tasks, load in needs if tasks is not None]
    if not known_needs:
        problem = next((load.problem for load in loads if load.problem), "")
        return Recommendation(None, "no load of its tasks is known" + (f": {problem}" if problem else ""))
    tasks, load = max(known_needs, key=lambda item: item[0])
    if len(known_needs) < len(needs):
        unknown = next(load for tasks, load in needs if tasks is None)
        if tasks < current_count:
            detail = f": {unknown.problem}" if unknown.problem else ""
            return Recommendation(
                current_count, f"no value of {unknown.measure.what} is known{detail}, so no tasks are removed"
            )
    return Recommendation(tasks, _describe_load(load))


def decide(service: objects.Service, recommendation: Recommendation, history: History, now_ms: int) -> Decision:
    """Returns how many replicas the service should have now. `recommendation` is the newest entry of `history`."""
    scale = service.spec.autoscale
    current = service.spec.replicas
    low = max(scale.replicas_min, 1)
    high = max(scale.replicas_max, 1)
    if not low <= current <= high:
        target = min(max(current, low), high)
        return Decision(target, Autoscaling.STATE_SCALED, f"its file allows {low} to {high}")
    if recommendation.tasks is None:
        return Decision(current, Autoscaling.STATE_UNKNOWN, recommendation.because)
    target = min(max(recommendation.tasks, low), high)
    reason = f"{recommendation.because}: {recommendation.tasks} {'is' if recommendation.tasks == 1 else 'are'} needed"
    if target > current:
        target = max(history.within(now_ms, scale.up_stabilisation_ms, current, min), current)
        target = min(target, high, max(current * GROWTH_FACTOR, current + GROWTH_TASKS))
        if target > current:
            return Decision(target, Autoscaling.STATE_SCALED, reason)
        wait_text = f"it waits until that has been so for {duration_text(scale.up_stabilisation_ms)}"
        return Decision(current, Autoscaling.STATE_WAITING, f"{reason}; {wait_text}")
    if target < current:
        if is_rolling_out(service):
            return Decision(current, Autoscaling.STATE_HELD, f"{reason}; not during a rollout")
        window_ms = scale.stabilisation_ms or STABILISATION_MS_DEFAULT
        target = min(max(history.within(now_ms, window_ms, current, max), low), current)
        if target < current:
            return Decision(target, Autoscaling.STATE_SCALED, reason)
        wait_text = f"it waits until no more have been for {duration_text(window_ms)}"
        return Decision(current, Autoscaling.STATE_WAITING, f"{reason}; {wait_text}")
    if recommendation.tasks > high:
        return Decision(current, Autoscaling.STATE_AT_MAX, f"{reason}; the maximum is {high}")
    if recommendation.tasks < low:
        return Decision(current, Autoscaling.STATE_AT_MIN, f"{reason}; the minimum is {low}")
    return Decision(current, Autoscaling.STATE_STEADY, recommendation.because)


def is_rolling_out(service: objects.Service) -> bool:
    """Returns whether a rollout of the service is in progress or stopped halfway."""
    if service.HasField("traffic"):
        return True
    finished_states = (objects.Rollout.STATE_UNSPECIFIED, objects.Rollout.STATE_DONE)
    return service.rollout.generation == service.generation and service.rollout.state not in finished_states


def apply_decision(
    service: objects.Service, decision: Decision, loads: Sequence[Load], now_ms: int
) -> objects.Service | None:
    """Returns a copy of the service with the decision applied, or None if nothing needs to be stored now."""
    stored_status = service.autoscaling
    if decision.replicas == service.spec.replicas:
        age_ms = now_ms - stored_status.looked_unix_ms
        state_changed = decision.state != stored_status.state
        if age_ms < (STATUS_INTERVAL_MS_MIN if state_changed else STATUS_REFRESH_MS):
            return None
        if not state_changed and _as_shown(stored_status.loads) == _as_shown(format_loads(loads)):
            return None
    updated_service = deepcopy(service)
    status = updated_service.autoscaling
    status.state = decision.state
    status.message = decision.message
    status.looked_unix_ms = now_ms
    del status.loads[:]
    status.loads.extend(format_loads(loads))
    if decision.replicas != service.spec.replicas:
        status.replicas_before = service.spec.replicas
        status.replicas_after = decision.replicas
        status.changed_unix_ms = now_ms
        status.changed_message = decision.message
        updated_service.spec.replicas = decision.replicas
    return updated_service


def format_loads(loads: Sequence[Load]) -> list[objects.LoadMeasured]:
    """Returns the loads formatted for display."""
    return [
        objects.LoadMeasured(
            what=load.measure.what,
            of_task="" if load.average is None else load.measure.format_value(load.average),
            target=load.measure.format_value(load.measure.target),
            percent=0 if load.average is None else _percent(load),
        )
        for load in loads
    ]


def _as_shown(loads: Sequence[objects.LoadMeasured]) -> list[tuple[str, str, int]]:
    """Returns the loads rounded to 10%, so that smaller changes are not stored."""
    return [(load.what, load.target, (load.percent + 5) // 10) for load in loads]


def _percent(load: Load) -> int:
    average = load.average or 0.0
    return min(round(100 * average / load.measure.target), 1_000_000)


def _describe_load(load: Load) -> str:
    average = load.average or 0.0
    known_count = sum(value is not None for value in load.values)
    format_value = load.measure.format_value
    text = f"{load.measure.what} of a task is {format_value(average)}"
    text += f", {_percent(load)}% of the target {format_value(load.measure.target)}"
    return text if known_count == len(load.values) else f"{text} (known of {known_count} of {len(load.values)})"
