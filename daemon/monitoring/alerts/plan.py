"""Turns problems and their durations into changes to the stored alerts. Pure.

Durations are measured on the leader's monotonic clock. A new leader reads from the store how long pending alerts
have lasted, and restarts the time for which a problem must be absent before its alert resolves.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from copy import deepcopy
from dataclasses import dataclass, field

from daemon.monitoring.alerts.states import is_open, matches
from daemon.monitoring.doctor.findings.builders import format_list
from daemon.monitoring.health.problems import Key, Problem, key_of
from daemon.state.draft import Draft
from daemon.state.history import name_of
from proto import objects_pb2 as objects
from proto.alerts_pb2 import Alert, Silence
from raft.transaction import PLAN_BYTES_MAX
from spec.alerts import DEFAULT_ALERTS, Timing

STORED_AFTER_S = 10.0  # a shorter problem is not worth a write
GAP_S_MAX = 12.0  # a problem that returns within this time counts as continuous
RECOVERY_S_MIN = 120.0  # after its cause is resolved, until a problem counts as one of its own
OPEN_MAX = 1_000  # of the cluster itself, and of all tenants together
OPEN_OF_TENANT_MAX = 500
RESOLVED_MAX = 500
RESOLVED_MS_MAX = 7 * 86_400_000
FIRED_AT_ONCE_MAX = 200


@dataclass
class Durations:
    """Tracks, on the leader, when each problem began and when it was last seen."""

    since_s: dict[Key, float] = field(default_factory=dict)
    last_s: dict[Key, float] = field(default_factory=dict)
    gone_s: dict[Key, float] = field(default_factory=dict)  # when an open alert's problem went away

    def note(self, problems: Mapping[Key, Problem], alerts: Iterable[Alert], now_s: float, now_unix_ms: int) -> None:
        stored = {key_of(each): each for each in alerts if is_open(each)}
        for key, problem in problems.items():
            if problem.excused:
                continue
            if key not in self.since_s:
                inherited = key in stored and key not in self.gone_s
                self.since_s[key] = (
                    now_s - inherited * max(0, now_unix_ms - stored.get(key, Alert()).since_unix_ms) / 1000
                )
            self.last_s[key] = now_s
        for key in [key for key, last_s in self.last_s.items() if now_s - last_s > GAP_S_MAX]:
            del self.since_s[key], self.last_s[key]
        gone = (key for key, alert in stored.items() if key not in problems or not problems[key].holds(alert))
        self.gone_s = {key: self.gone_s.get(key, now_s) for key in gone}


@dataclass(frozen=True)
class Observation:
    """Holds the problems of one round. `removed` has the ids of removed subjects, whose alerts end at once."""

    problems: Mapping[Key, Problem]
    durations: Durations
    now_s: float
    removed: frozenset[str] = frozenset()

    def present(self, key: Key) -> Problem | None:
        problem = self.problems.get(key)
        return None if problem is None or problem.excused else problem

    def lasted_s(self, key: Key) -> float:
        return self.now_s - self.durations.since_s[key]

    def cause_of(self, problem: Problem) -> Problem | None:
        """Returns the problem's root cause, if one is present."""
        found, seen = None, {problem.key}
        while cause := next(filter(None, (self.present(key) for key in problem.causes if key not in seen)), None):
            found = problem = cause
            seen.add(cause.key)
        return found


def plan_alerts(draft: Draft, look: Observation, logs: Mapping[str, Sequence[str]]) -> None:
    """Creates, fires, resolves and deletes alerts, writing only changes. `logs` has the last lines by task id."""
    now_unix_ms = draft.now_unix_ms
    before = {each.meta.id: each for each in draft.store.table(Alert)}
    current = {key_of(each): deepcopy(each) for each in before.values() if is_open(each)}
    resolved = {each.meta.id: each for each in before.values() if not is_open(each)}
    for key, gone_s in look.durations.gone_s.items():
        if (alert := current.get(key)) is None:
            continue
        firing = alert.state == Alert.STATE_FIRING
        wait_s = DEFAULT_ALERTS.get(alert.meta.name, Timing(0)).resolve_s if firing else GAP_S_MAX
        if look.now_s - gone_s >= wait_s or alert.subject_id in look.removed:
            del current[key]
            if firing:
                alert.state, alert.resolved_unix_ms = Alert.STATE_RESOLVED, max(now_unix_ms, alert.fired_unix_ms)
                resolved[alert.meta.id] = alert
    _begin(current, look, now_unix_ms, draft.new_id)
    _fire(current, look, logs, now_unix_ms)
    _explain(current, resolved, look, now_unix_ms)
    newest = sorted(resolved.values(), key=lambda each: -each.resolved_unix_ms)[:RESOLVED_MAX]
    kept = [each for each in newest if now_unix_ms - each.resolved_unix_ms < RESOLVED_MS_MAX]
    _silence(draft, current.values())
    after = {each.meta.id: each for each in (*current.values(), *kept)}
    for alert in before.values():
        if alert.meta.id not in after:
            draft.delete(alert)
    for alert in sorted(after.values(), key=lambda each: bool(each.explained_by)):
        if draft.size_bytes >= PLAN_BYTES_MAX:
            break
        if alert.meta.id not in before:
            draft.create(alert)
        elif alert != before[alert.meta.id]:
            draft.update(alert)


def plan_silenced(draft: Draft) -> None:
    """Marks the open alerts that a silence matches, and deletes expired silences."""
    alerts = [deepcopy(each) for each in draft.store.table(Alert) if is_open(each)]
    _silence(draft, alerts)
    for alert in alerts:
        if alert != draft.store.get(Alert, alert.meta.id) and draft.size_bytes < PLAN_BYTES_MAX:
            draft.update(alert)


def _by_priority(look: Observation) -> list[Problem]:
    """Returns the problems that are not excused, the most important first."""
    present = (each for each in look.problems.values() if not each.excused)
    return sorted(present, key=lambda each: (look.cause_of(each) is not None, not each.critical, each.key))


def _begin(current: dict[Key, Alert], look: Observation, now_unix_ms: int, new_id: Callable[[], str]) -> None:
    counts = Counter(each.meta.tenant for each in current.values())
    of_tenants = counts.total() - counts[""]
    for problem in _by_priority(look):
        tenant, lasted_s = problem.tenant, look.lasted_s(problem.key)
        if problem.key in current or lasted_s < min(STORED_AFTER_S, problem.timing.fire_s):
            continue
        if (counts[tenant] >= OPEN_OF_TENANT_MAX or of_tenants >= OPEN_MAX) if tenant else counts[""] >= OPEN_MAX:
            continue
        counts[tenant] += 1
        of_tenants += bool(tenant)
        alert = Alert(meta=objects.Meta(id=new_id(), format=1), state=Alert.STATE_PENDING, group=problem.group)
        alert.since_unix_ms = now_unix_ms - int(lasted_s * 1000)
        problem.describe(alert)
        current[problem.key] = alert


def _fire(current: Mapping[Key, Alert], look: Observation, logs: Mapping[str, Sequence[str]], now_unix_ms: int) -> None:
    """Fires the alerts that are due. One whose cause has not fired yet waits, so that both go in one message."""
    problems, fired = _by_priority(look), 0
    effects: dict[Key, set[str]] = {}
    for problem in problems:
        cause = look.cause_of(problem)
        if cause is not None and problem.subject is not cause.subject and not cause.tenant:
            whose = name_of(problem.subject) if problem.tenant else problem.name
            effects.setdefault(cause.key, set()).add(whose)
    for problem in problems:
        if (alert := current.get(problem.key)) is None or fired >= FIRED_AT_ONCE_MAX:
            continue
        if alert.state == Alert.STATE_FIRING:
            rises = problem.critical and not alert.severity  # if it fell too, it would change with each restart
            if not rises and problem.rule in (None, alert.rule):
                continue
        elif look.lasted_s(problem.key) < problem.timing.fire_s or _cause_is_pending(problem, current, look):
            continue
        else:
            alert.state, alert.fired_unix_ms = Alert.STATE_FIRING, now_unix_ms
        fired += 1
        problem.describe(alert)
        alert.log_lines[:] = problem.log_lines or logs.get(alert.task_id, [*alert.log_lines])
        if problem.key in effects:
            alert.reason += f". Affected: {format_list(sorted(effects[problem.key]))}"


def _cause_is_pending(problem: Problem, current: Mapping[Key, Alert], look: Observation) -> bool:
    cause = look.cause_of(problem)
    if cause is None or current.get(cause.key, Alert()).state == Alert.STATE_FIRING:
        return False
    return look.lasted_s(problem.key) < problem.timing.fire_s + cause.timing.fire_s + GAP_S_MAX  # it may come and go


def _explain(current: Mapping[Key, Alert], resolved: Mapping[str, Alert], look: Observation, now_unix_ms: int) -> None:
    by_id = {**resolved, **{each.meta.id: each for each in current.values()}}
    for key, alert in current.items():
        if alert.state != Alert.STATE_FIRING or (problem := look.present(key)) is None:
            continue
        cause, former = look.cause_of(problem), by_id.get(alert.explained_by)
        explaining = current.get(cause.key) if cause is not None else None
        if not alert.explained_by and alert.fired_unix_ms != now_unix_ms:
            continue  # it has been sent
        if explaining is not None and explaining.state == Alert.STATE_FIRING:
            alert.explained_by, alert.group = explaining.meta.id, explaining.group
        elif cause is None and not (former is not None and _is_recovering(former, problem, look, now_unix_ms)):
            if alert.explained_by:
                problem.describe(alert)
            alert.explained_by, alert.group = "", problem.group


def _is_recovering(cause: Alert, problem: Problem, look: Observation, now_unix_ms: int) -> bool:
    """Returns whether the cause ended so recently that its effect may still be recovering."""
    if is_open(cause):
        return look.present(key_of(cause)) is None
    return now_unix_ms - cause.resolved_unix_ms < max(RECOVERY_S_MIN, problem.timing.fire_s) * 1000


def _silence(draft: Draft, alerts: Iterable[Alert]) -> None:
    """Sets `silenced_by` on `alerts` in place, and deletes expired silences from the draft."""
    by_tenant = dict[str, list[Silence]]()
    for silence in sorted(draft.store.table(Silence), key=lambda each: each.meta.id):
        if silence.ends_unix_ms <= draft.now_unix_ms:
            draft.delete(silence)
        else:
            by_tenant.setdefault(silence.meta.tenant, []).append(silence)
    for alert in alerts:
        silences = (*by_tenant.get(alert.meta.tenant, ()), *by_tenant.get("", ()))
        alert.silenced_by = next((each.meta.id for each in silences if matches(each, alert)), "")
