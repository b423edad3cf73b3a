"""Turns problems and their durations into changes to the stored alerts. Pure."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from copy import deepcopy
from dataclasses import dataclass
from itertools import pairwise

from daemon.monitoring.alerts.durations import FLAPPING_WINDOW_S, GAP_S_MAX, Durations
from daemon.monitoring.alerts.states import is_open, matches, should_notify
from daemon.monitoring.doctor.findings.builders import format_list
from daemon.monitoring.health.problems import Key, Problem, key_of
from daemon.state.draft import Draft
from daemon.state.history import name_of
from proto import objects_pb2 as objects
from proto.alerts_pb2 import Alert, Silence
from raft.transaction import PLAN_BYTES_MAX
from spec.alerts import DEFAULT_ALERTS, AlertKind

STORED_AFTER_S = 10.0  # a shorter problem is not worth a write
RECOVERY_S_MAX = 120.0  # for so long after it is over, a cause still explains its effects, and its alert waits for them
FLAPPING_WAIT_S_MAX = 900.0  # until the alert of a problem that keeps coming back is resolved
TOGETHER_S_MAX = 30.0  # alerts of a group that are due within this time of each other are resolved together
REFRESH_MS_MIN = 30_000  # between two writes of a firing alert's reason
OPEN_MAX = 1_000  # of the cluster itself, and of all tenants together
OPEN_OF_TENANT_MAX = 500
RESOLVED_MAX = 500
RESOLVED_MS_MAX = 7 * 86_400_000
FIRED_AT_ONCE_MAX = 200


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
        """Returns how long a present problem has lasted. Episodes add up, except for a user's rule with its `for`."""
        episodes = self.durations.flapping(key) if self.problems[key].rule is None else ()
        return max(self.now_s - self.durations.since_s[key], sum(end - start for start, end in episodes))

    def absent_s(self, key: Key) -> float:
        """Returns for how long the problem of an open alert has been gone."""
        return self.now_s - self.durations.gone_s.get(key, self.now_s)

    def cause_of(self, problem: Problem) -> Problem | None:
        """Returns the problem's root cause, if one is present."""
        found = None
        seen = {problem.key}
        while cause := next(filter(None, (self.present(key) for key in problem.causes if key not in seen)), None):
            found = problem = cause
            seen.add(cause.key)
        return found


def plan_alerts(draft: Draft, observed: Observation, logs: Mapping[str, Sequence[str]]) -> None:
    """Creates, fires, resolves and deletes alerts, writing only changes. `logs` has the last lines by task id."""
    now_unix_ms = draft.now_unix_ms
    before = {alert.meta.id: alert for alert in draft.store.table(Alert)}
    current = {key_of(alert): deepcopy(alert) for alert in before.values() if is_open(alert)}
    resolved = {alert.meta.id: alert for alert in before.values() if not is_open(alert)}
    _end(current, resolved, observed, now_unix_ms)
    _begin(current, observed, now_unix_ms, draft.new_id)
    _fire(current, observed, logs, now_unix_ms)
    _silence(draft, current.values())
    _explain(current, observed, now_unix_ms)
    newest = sorted(resolved.values(), key=lambda alert: -alert.resolved_unix_ms)[:RESOLVED_MAX]
    kept = [alert for alert in newest if now_unix_ms - alert.resolved_unix_ms < RESOLVED_MS_MAX]
    after = {alert.meta.id: alert for alert in (*current.values(), *kept)}
    for alert in before.values():
        if alert.meta.id not in after:
            draft.delete(alert)
    for alert in sorted(after.values(), key=lambda alert: bool(alert.explained_by)):
        if draft.size_bytes >= PLAN_BYTES_MAX:
            break
        if alert.meta.id not in before:
            draft.create(alert)
        elif alert != before[alert.meta.id]:
            draft.update(alert)


def plan_silenced(draft: Draft) -> None:
    """Marks the open alerts that a silence matches, and deletes expired silences."""
    alerts = [deepcopy(alert) for alert in draft.store.table(Alert) if is_open(alert)]
    _silence(draft, alerts)
    for alert in alerts:
        if alert != draft.store.get(Alert, alert.meta.id) and draft.size_bytes < PLAN_BYTES_MAX:
            draft.update(alert)


def _by_priority(observed: Observation) -> list[Problem]:
    """Returns the problems that are not excused, the most important first."""
    present = (problem for problem in observed.problems.values() if not problem.excused)
    return sorted(
        present, key=lambda problem: (observed.cause_of(problem) is not None, not problem.critical, problem.key)
    )


def _end(current: dict[Key, Alert], resolved: dict[str, Alert], observed: Observation, now_unix_ms: int) -> None:
    """Drops the pending alerts whose problem is over, and moves the firing ones to `resolved`."""
    recovering = {alert.explained_by for key, alert in current.items() if key not in observed.durations.gone_s}
    previous = {key_of(alert): alert for alert in sorted(resolved.values(), key=lambda alert: alert.resolved_unix_ms)}
    left_s: dict[Key, float] = {}
    for key in observed.durations.gone_s:
        if (alert := current.get(key)) is None:
            continue
        firing = alert.state == Alert.STATE_FIRING
        wait_s = _resolve_wait_s(alert, previous.get(key), observed.durations) if firing else GAP_S_MAX
        if alert.meta.id in recovering:
            wait_s = max(wait_s, RECOVERY_S_MAX)
        left_s[key] = wait_s - observed.absent_s(key)
    # An earlier message would repeat the others of its group as firing, although their problems are over.
    ending = {
        current[key].group
        for key, seconds in left_s.items()
        if 0 < seconds <= TOGETHER_S_MAX and should_notify(current[key])
    }
    for key, seconds in left_s.items():
        alert = current[key]
        firing = alert.state == Alert.STATE_FIRING
        waits = firing and alert.group in ending and seconds > -TOGETHER_S_MAX
        if (seconds <= 0 and not waits) or alert.subject_id in observed.removed:
            del current[key]
            if firing:
                alert.state, alert.resolved_unix_ms = Alert.STATE_RESOLVED, max(now_unix_ms, alert.fired_unix_ms)
                alert.subject_removed = alert.subject_id in observed.removed
                resolved[alert.meta.id] = alert


def _resolve_wait_s(alert: Alert, previous: Alert | None, durations: Durations) -> float:
    """Returns how long the problem must be gone: twice its longest recent pause, if it has come back before."""
    usual_s = DEFAULT_ALERTS.get(alert.meta.name, AlertKind(0)).resolve_s
    if not usual_s or alert.HasField("rule"):  # the outcome of a run is final, and a rule's times are the user's
        return usual_s
    pauses_s = [start - end for (_, end), (start, _) in pairwise(durations.flapping(key_of(alert)))]
    if previous is not None:
        pauses_s.append((alert.since_unix_ms - previous.resolved_unix_ms) / 1000 + usual_s)
    longest_s = max((seconds for seconds in pauses_s if seconds <= FLAPPING_WINDOW_S), default=0)
    return max(usual_s, min(2 * longest_s, FLAPPING_WAIT_S_MAX))


def _begin(current: dict[Key, Alert], observed: Observation, now_unix_ms: int, new_id: Callable[[], str]) -> None:
    counts = Counter(other.meta.tenant for other in current.values())
    of_tenants = counts.total() - counts[""]
    for problem in _by_priority(observed):
        tenant = problem.tenant
        lasted_s = observed.lasted_s(problem.key)
        if problem.key in current or lasted_s < min(STORED_AFTER_S, problem.kind.fire_s):
            continue
        if (counts[tenant] >= OPEN_OF_TENANT_MAX or of_tenants >= OPEN_MAX) if tenant else counts[""] >= OPEN_MAX:
            continue
        if counts[tenant] >= OPEN_OF_TENANT_MAX and not problem.critical:  # leaves room for a host that goes down
            continue
        counts[tenant] += 1
        of_tenants += bool(tenant)
        alert = Alert(meta=objects.Meta(id=new_id(), format=1), state=Alert.STATE_PENDING, group=problem.group)
        alert.since_unix_ms = now_unix_ms - int(lasted_s * 1000)
        problem.describe(alert)
        current[problem.key] = alert


def _fire(
    current: Mapping[Key, Alert], observed: Observation, logs: Mapping[str, Sequence[str]], now_unix_ms: int
) -> None:
    """Fires the alerts that are due, and keeps the firing ones current.

    One whose cause has not fired yet waits, so that both go in one message.
    """
    problems = _by_priority(observed)
    fired = 0
    effects: dict[Key, set[str]] = {}
    for problem in problems:
        cause = observed.cause_of(problem)
        if cause is not None and problem.subject is not cause.subject and not cause.tenant:
            whose = name_of(problem.subject) if problem.tenant else problem.name
            effects.setdefault(cause.key, set()).add(whose)
    for problem in problems:
        if (alert := current.get(problem.key)) is None or fired >= FIRED_AT_ONCE_MAX:
            continue
        before = deepcopy(alert)
        if alert.state == Alert.STATE_FIRING:
            is_urgent = (problem.critical and not alert.severity) or problem.rule not in (None, alert.rule)
            if not is_urgent and 0 <= now_unix_ms - alert.meta.updated_unix_ms < REFRESH_MS_MIN:
                continue
        elif observed.lasted_s(problem.key) < problem.kind.fire_s or _cause_is_pending(problem, current, observed):
            continue
        else:
            alert.state = Alert.STATE_FIRING
            alert.fired_unix_ms = now_unix_ms
        problem.describe(alert)
        if before.state == Alert.STATE_FIRING and before.rule == alert.rule:
            alert.severity = max(alert.severity, before.severity)  # if it fell, it would change with each restart
        known_lines = before.log_lines if before.task_id == alert.task_id else ()
        alert.log_lines[:] = problem.log_lines or logs.get(alert.task_id, known_lines)
        if problem.key in effects:
            alert.reason += f". Affected: {format_list(sorted(effects[problem.key]))}"
        fired += alert != before


def _cause_is_pending(problem: Problem, current: Mapping[Key, Alert], observed: Observation) -> bool:
    cause = observed.cause_of(problem)
    if cause is None or current.get(cause.key, Alert()).state == Alert.STATE_FIRING:
        return False
    return observed.lasted_s(problem.key) < problem.kind.fire_s + cause.kind.fire_s + GAP_S_MAX  # it may come and go


def _explain(current: Mapping[Key, Alert], observed: Observation, now_unix_ms: int) -> None:
    """Hides each alert behind its cause, but only while receivers are being told about that cause."""
    keys = {other.meta.id: key for key, other in current.items()}
    excused = (
        problem for problem in observed.problems.values() if problem.excused and problem.reason
    )  # such as a slow start
    for problem in (*_by_priority(observed), *excused):
        if (alert := current.get(problem.key)) is None or alert.state != Alert.STATE_FIRING:
            continue
        if not alert.explained_by and alert.fired_unix_ms != now_unix_ms:
            continue  # it has been sent
        root = observed.cause_of(problem)
        former = keys.get(alert.explained_by)
        candidates = [*([root.key] if root is not None else []), *problem.causes]
        if former is not None and (root is not None or observed.present(former) is None):
            candidates.append(former)
        recent = (current[key] for key in candidates if key in current and observed.absent_s(key) < RECOVERY_S_MAX)
        cause = next(filter(should_notify, recent), None)
        if cause is None and alert.explained_by:
            alert.reason = problem.one_line_reason
        alert.explained_by, alert.group = (cause.meta.id, cause.group) if cause is not None else ("", problem.group)


def _silence(draft: Draft, alerts: Iterable[Alert]) -> None:
    """Sets `silenced_by` on `alerts` in place, and deletes expired silences from the draft."""
    by_tenant = dict[str, list[Silence]]()
    for silence in sorted(draft.store.table(Silence), key=lambda silence: silence.meta.id):
        if silence.ends_unix_ms <= draft.now_unix_ms:
            draft.delete(silence)
        else:
            by_tenant.setdefault(silence.meta.tenant, []).append(silence)
    for alert in alerts:
        silences = (*by_tenant.get(alert.meta.tenant, ()), *by_tenant.get("", ()))
        alert.silenced_by = next((silence.meta.id for silence in silences if matches(silence, alert)), "")
