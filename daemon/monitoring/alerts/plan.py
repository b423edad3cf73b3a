"""Turns problems and their durations into changes to the stored alerts. Pure.

A problem may name other problems as its causes, and is then their effect. An `excused` problem is planned or not known
to be over: it keeps a firing alert open, but starts none. Alerts of one `group` are sent in one message.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from copy import deepcopy
from dataclasses import dataclass
from itertools import pairwise

from daemon.monitoring.alerts.durations import FLAPPING_WINDOW_S, GAP_S_MAX, Durations
from daemon.monitoring.alerts.states import is_open, matches, should_notify
from daemon.monitoring.health.findings import format_list
from daemon.monitoring.health.problems import Key, Problem, key_of
from daemon.state.draft import Draft
from daemon.state.history import name_of
from proto import objects_pb2 as objects
from proto.alerts_pb2 import Alert, Silence
from raft.transaction import PLAN_BYTES_MAX
from spec.alerts import DEFAULT_ALERTS, AlertKind

STORED_AFTER_S = 10.0  # a shorter problem is not worth a write
# For this long after a cause has ended, it still explains its effects, and its alert waits for them to end too.
RECOVERY_S_MAX = 120.0
FLAPPING_WAIT_S_MAX = 900.0  # longest wait before resolving the alert of a problem that keeps coming back
TOGETHER_S_MAX = 30.0  # alerts of a group that are due within this time of each other are resolved together
REFRESH_MS_MIN = 30_000  # minimum time between two writes of a firing alert's reason
OPEN_MAX = 1_000  # open alerts about the cluster itself; the same limit applies to all tenants together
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
        """Returns how long a present problem has lasted.

        The episodes of a flapping problem are added up, except for a user's rule, whose `for` requires one continuous
        episode.
        """
        episodes = self.durations.flapping(key) if self.problems[key].rule is None else ()
        own_s = max(self.now_s - self.durations.since_s[key], sum(end - start for start, end in episodes))
        return max(own_s, self.durations.outage_s.get(key, 0))

    def absent_s(self, key: Key) -> float:
        """Returns for how long the problem of an open alert has been gone."""
        return self.now_s - self.durations.gone_s.get(key, self.now_s)

    def cause_of(self, problem: Problem) -> Problem | None:
        """Returns the problem's root cause, if one is present."""
        root_cause = None
        seen = {problem.key}
        while cause := next(filter(None, (self.present(key) for key in problem.causes if key not in seen)), None):
            root_cause = problem = cause
            seen.add(cause.key)
        return root_cause


def plan_alerts(draft: Draft, observed: Observation, logs: Mapping[str, Sequence[str]]) -> None:
    """Creates, fires, resolves and deletes alerts, writing only changes. `logs` has the last lines by task id."""
    now_unix_ms = draft.now_unix_ms
    before = {alert.meta.id: alert for alert in draft.store.table(Alert)}
    open_alerts = {key_of(alert): deepcopy(alert) for alert in before.values() if is_open(alert)}
    resolved = {alert.meta.id: alert for alert in before.values() if not is_open(alert)}
    _end_alerts(open_alerts, resolved, observed, now_unix_ms)
    _create_pending_alerts(open_alerts, observed, now_unix_ms, draft.new_id)
    _fire_alerts(open_alerts, observed, logs, now_unix_ms)
    _apply_silences(draft, open_alerts.values())
    _link_to_causes(open_alerts, observed, now_unix_ms)
    newest = sorted(resolved.values(), key=lambda alert: -alert.resolved_unix_ms)[:RESOLVED_MAX]
    retained = [alert for alert in newest if now_unix_ms - alert.resolved_unix_ms < RESOLVED_MS_MAX]
    after = {alert.meta.id: alert for alert in (*open_alerts.values(), *retained)}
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
    _apply_silences(draft, alerts)
    for alert in alerts:
        if alert != draft.store.get(Alert, alert.meta.id) and draft.size_bytes < PLAN_BYTES_MAX:
            draft.update(alert)


def _by_priority(observed: Observation) -> list[Problem]:
    """Returns the problems that are not excused, the most important first."""
    present = (problem for problem in observed.problems.values() if not problem.excused)
    return sorted(
        present, key=lambda problem: (observed.cause_of(problem) is not None, not problem.critical, problem.key)
    )


def _end_alerts(
    open_alerts: dict[Key, Alert], resolved: dict[str, Alert], observed: Observation, now_unix_ms: int
) -> None:
    """Drops the pending alerts whose problem is over, and moves the firing ones to `resolved`."""
    cause_ids_with_effects = {
        alert.explained_by for key, alert in open_alerts.items() if key not in observed.durations.gone_s
    }
    previous = {key_of(alert): alert for alert in sorted(resolved.values(), key=lambda alert: alert.resolved_unix_ms)}
    remaining_s: dict[Key, float] = {}
    for key in observed.durations.gone_s:
        if (alert := open_alerts.get(key)) is None:
            continue
        firing = alert.state == Alert.STATE_FIRING
        wait_s = _resolve_wait_s(alert, previous.get(key), observed.durations) if firing else GAP_S_MAX
        if alert.meta.id in cause_ids_with_effects:
            wait_s = max(wait_s, RECOVERY_S_MAX)
        remaining_s[key] = wait_s - observed.absent_s(key)
    # An alert waits for the other alerts of its group that are about to resolve. If it resolved first, its message
    # would list them as firing, although their problems are over.
    ending_groups = {
        open_alerts[key].group
        for key, seconds in remaining_s.items()
        if 0 < seconds <= TOGETHER_S_MAX and should_notify(open_alerts[key])
    }
    for key, seconds in remaining_s.items():
        alert = open_alerts[key]
        firing = alert.state == Alert.STATE_FIRING
        waits_for_group = firing and alert.group in ending_groups and seconds > -TOGETHER_S_MAX
        if (seconds <= 0 and not waits_for_group) or alert.subject_id in observed.removed:
            del open_alerts[key]
            if firing:
                alert.state = Alert.STATE_RESOLVED
                alert.resolved_unix_ms = max(now_unix_ms, alert.fired_unix_ms)
                alert.subject_removed = alert.subject_id in observed.removed
                resolved[alert.meta.id] = alert


def _resolve_wait_s(alert: Alert, previous: Alert | None, durations: Durations) -> float:
    """Returns how long the problem must be gone before its alert resolves.

    For a problem that has come back before, that is twice the longest recent pause between its episodes.
    """
    usual_s = DEFAULT_ALERTS.get(alert.meta.name, AlertKind(0)).resolve_s
    # No longer wait applies to the outcome of a job's run, which is final, or to a rule whose times the user chose.
    if not usual_s or alert.HasField("rule"):
        return usual_s
    pauses_s = [start - end for (_, end), (start, _) in pairwise(durations.flapping(key_of(alert)))]
    if previous is not None:
        pauses_s.append((alert.since_unix_ms - previous.resolved_unix_ms) / 1000 + usual_s)
    longest_s = max((seconds for seconds in pauses_s if seconds <= FLAPPING_WINDOW_S), default=0)
    return max(usual_s, min(2 * longest_s, FLAPPING_WAIT_S_MAX))


def _create_pending_alerts(
    open_alerts: dict[Key, Alert], observed: Observation, now_unix_ms: int, new_id: Callable[[], str]
) -> None:
    counts = Counter(other.meta.tenant for other in open_alerts.values())
    all_tenants_count = counts.total() - counts[""]
    for problem in _by_priority(observed):
        tenant = problem.tenant
        lasted_s = observed.lasted_s(problem.key)
        if problem.key in open_alerts or lasted_s < min(STORED_AFTER_S, problem.fire_s):
            continue
        if (
            (counts[tenant] >= OPEN_OF_TENANT_MAX or all_tenants_count >= OPEN_MAX)
            if tenant
            else counts[""] >= OPEN_MAX
        ):
            continue
        if counts[tenant] >= OPEN_OF_TENANT_MAX and not problem.critical:  # leaves room for a host that goes down
            continue
        counts[tenant] += 1
        all_tenants_count += bool(tenant)
        alert = Alert(meta=objects.Meta(id=new_id(), format=1), state=Alert.STATE_PENDING, group=problem.group)
        alert.since_unix_ms = now_unix_ms - int(lasted_s * 1000)
        problem.describe(alert)
        open_alerts[problem.key] = alert


def _fire_alerts(
    open_alerts: Mapping[Key, Alert], observed: Observation, logs: Mapping[str, Sequence[str]], now_unix_ms: int
) -> None:
    """Fires the alerts that are due, and keeps the firing ones current.

    An alert whose cause has not fired yet waits, so that both go in one message. An outage fires its cause instead.
    """
    problems = _by_priority(observed)
    changed_count = 0
    effects: dict[Key, set[str]] = {}
    urgent: set[Key] = set()
    for problem in problems:
        cause = observed.cause_of(problem)
        if problem.outage and observed.lasted_s(problem.key) >= problem.fire_s:
            urgent |= {problem.key, (cause or problem).key}
        if cause is not None and problem.subject is not cause.subject and not cause.tenant:
            affected_name = name_of(problem.subject) if problem.tenant else problem.name
            effects.setdefault(cause.key, set()).add(affected_name)
    for problem in problems:
        if (alert := open_alerts.get(problem.key)) is None or changed_count >= FIRED_AT_ONCE_MAX:
            continue
        before = deepcopy(alert)
        if alert.state == Alert.STATE_FIRING:
            is_urgent = (problem.critical and not alert.severity) or problem.rule not in (None, alert.rule)
            if not is_urgent and 0 <= now_unix_ms - alert.meta.updated_unix_ms < REFRESH_MS_MIN:
                continue
        elif problem.key not in urgent and not _is_due(problem, open_alerts, observed):
            continue
        else:
            alert.state = Alert.STATE_FIRING
            alert.fired_unix_ms = now_unix_ms
        problem.describe(alert)
        if before.state == Alert.STATE_FIRING and before.rule == alert.rule:
            # The severity never falls, or it would go up and down with each restart of a failing task.
            alert.severity = max(alert.severity, before.severity)
        previous_lines = before.log_lines if before.task_id == alert.task_id else ()
        alert.log_lines[:] = problem.log_lines or logs.get(alert.task_id, previous_lines)
        if problem.key in effects:
            alert.reason += f". Affected: {format_list(sorted(effects[problem.key]))}"
        changed_count += alert != before


def _is_due(problem: Problem, open_alerts: Mapping[Key, Alert], observed: Observation) -> bool:
    wait_s = problem.fire_s
    cause = observed.cause_of(problem)
    if cause is not None and open_alerts.get(cause.key, Alert()).state != Alert.STATE_FIRING:
        wait_s += cause.fire_s + GAP_S_MAX  # the cause may flap
    return observed.lasted_s(problem.key) >= wait_s


def _link_to_causes(open_alerts: Mapping[Key, Alert], observed: Observation, now_unix_ms: int) -> None:
    """Hides each alert behind its cause, but only while receivers are being told about that cause."""
    keys = {other.meta.id: key for key, other in open_alerts.items()}
    # Problems that are excused for now, such as a slow start.
    excused = (problem for problem in observed.problems.values() if problem.excused and problem.reason)
    for problem in (*_by_priority(observed), *excused):
        if (alert := open_alerts.get(problem.key)) is None or alert.state != Alert.STATE_FIRING:
            continue
        if not alert.explained_by and alert.fired_unix_ms != now_unix_ms:
            continue  # receivers have already been told about this alert
        root = observed.cause_of(problem)
        former_cause = keys.get(alert.explained_by)
        candidates = [*([root.key] if root is not None else []), *problem.causes]
        if former_cause is not None and (root is not None or observed.present(former_cause) is None):
            candidates.append(former_cause)
        recent = (
            open_alerts[key] for key in candidates if key in open_alerts and observed.absent_s(key) < RECOVERY_S_MAX
        )
        cause = next(filter(should_notify, recent), None)
        if cause is None and alert.explained_by:
            alert.reason = problem.one_line_reason
        alert.explained_by = cause.meta.id if cause is not None else ""
        alert.group = cause.group if cause is not None else problem.group


def _apply_silences(draft: Draft, alerts: Iterable[Alert]) -> None:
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
