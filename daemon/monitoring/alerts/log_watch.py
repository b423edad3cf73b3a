"""Follows the logs of this host's tasks whose service has an alert rule with a log pattern. Idle without such rules."""

from __future__ import annotations

import logging
import math
from collections import deque
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field

import trio

from daemon.monitoring.alerts.log_lines import LINES_MAX, sanitize_log_line
from daemon.monitoring.alerts.log_shipping import LOSS_REPORTED_S
from daemon.node.host.view import HostView
from proto.alerts_pb2 import AlertRule, Symptom
from proto.host_pb2 import LogLine
from proto.objects_pb2 import Task
from proto.process import clock
from proto.process.fault_boundary import FaultBoundary
from proto.rules.log_pattern import LogPattern
from runtime.errors import NotFound, RuntimeFailure
from runtime.logs.choice import LogChoice
from runtime.runtime import Runtime
from spec.alerts import LOGS_LOST, WITHIN_MS_DEFAULT
from spec.formatting import advice_in, duration_text, names_text

logger = logging.getLogger(__name__)

PAUSE_S = 1.0  # between reads of a log that has no new lines, or does not exist yet
FULL_READ_BYTES_MIN = 64 << 10  # a read of at least this size means that more lines are waiting
FULL_READ_LINES_MIN = 2_000  # the same, in lines
SHARE_MAX = 0.1  # largest fraction of a CPU core that matching may use per tenant
MATCH_HOLD_S_MIN = 20.0  # a triggered rule stays active at least this long, which outlasts the sampling interval


@dataclass
class _Matches:
    """Tracks the matches of one rule across all tasks of its service on this host."""

    rule: AlertRule
    pattern: LogPattern
    seen_s: deque[float]  # times of the last `rule.count` matches
    lines: deque[bytes] = field(default_factory=lambda: deque(maxlen=LINES_MAX))
    task: Task = field(default_factory=Task)  # the task whose log matched last
    reached_s: float | None = None  # when the rule's window last contained `rule.count` matches

    @property
    def within_s(self) -> float:
        return (self.rule.within_ms or WITHIN_MS_DEFAULT) / 1000

    def add(self, task: Task, text: bytes, seen_s: float) -> None:
        if self.seen_s and seen_s - self.seen_s[-1] > self.within_s:
            self.lines.clear()
        self.seen_s.append(seen_s)
        self.lines.append(text)
        self.task = task
        if len(self.seen_s) == self.seen_s.maxlen and seen_s - self.seen_s[0] <= self.within_s:
            self.reached_s = max(seen_s, self.reached_s or seen_s)

    def holds(self, now_s: float) -> bool:
        """Returns whether the rule counts as triggered now."""
        return self.reached_s is not None and now_s - self.reached_s <= max(self.within_s, MATCH_HOLD_S_MIN)


@dataclass
class _WatchedService:
    """Holds the matches and log followers of one service, for one version of its rules."""

    matches: list[_Matches]
    followers: dict[str, trio.CancelScope] = field(default_factory=dict)  # by task id
    skipped_s: float = -math.inf  # when lines were last found to be rotated away unread


class LogWatch:
    def __init__(self, view: HostView, runtime: Runtime) -> None:
        # Faults in rules are keyed by service id, and faults in reading a log by task id.
        self.boundary = FaultBoundary("log alerts")
        self._view = view
        self._runtime = runtime
        self._services: dict[str, _WatchedService] = {}
        self._throttled_until_s: dict[str, float] = {}  # by tenant: when it may use the processor again
        self._changed = trio.Event()

    def changed(self) -> None:
        """Wakes the watch after the host's view has changed."""
        if self._services or self.boundary.faults or self._view.count("alerts"):
            self._changed.set()

    async def run(self) -> None:
        """Follows the logs that have rules until cancelled."""
        self._services = {}
        async with trio.open_nursery() as nursery:
            while True:
                self._changed = trio.Event()
                self._follow_view(nursery)
                await self._changed.wait()

    def symptoms(self) -> Iterator[Symptom]:
        now_s = clock.monotonic_s()
        for service_id, watched in self._services.items():
            if now_s - watched.skipped_s < LOSS_REPORTED_S:
                names = names_text([match.rule.name for match in watched.matches], "rules")
                yield Symptom(
                    alert=LOGS_LOST,
                    subject_id=service_id,
                    reason=f"log lines were rotated away before they were matched against {names}",
                    advice="log less, or raise `max-size` or `max-file` under `logging.options`",
                )
            for match in watched.matches:
                if match.holds(now_s):
                    rule = match.rule
                    task = match.task
                    count_message = f"{rule.count} log lines within {duration_text(int(match.within_s * 1000))} match"
                    message = count_message if rule.count > 1 else f"the log of {task.meta.name} matches"
                    yield Symptom(
                        alert=rule.name,
                        subject_id=service_id,
                        task_id=task.meta.id,
                        reason=f"{message} {rule.log_pattern[:200]}",
                        advice=advice_in(task.meta.tenant, f"see `fairway logs {task.app}/{task.service}`"),
                        log_lines=map(sanitize_log_line, match.lines),
                    )

    def _rules(self, service_id: str) -> list[AlertRule]:
        return [rule for rule in self._view.alert_rules(service_id) if rule.log_pattern]

    def _follow_view(self, nursery: trio.Nursery) -> None:
        tasks = {task.meta.id: task for task in self._view.tasks}
        for service_id, watched in list(self._services.items()):
            if self._rules(service_id) != [match.rule for match in watched.matches]:
                for scope in self._services.pop(service_id).followers.values():
                    scope.cancel()
            for task_id in watched.followers.keys() - tasks.keys():  # the follower still reads to the log's end
                del watched.followers[task_id]
        watched_tasks = (
            [task for task in tasks.values() if self._rules(task.service_id)] if self.boundary.faults else []
        )
        self.boundary.keep_only({key for task in watched_tasks for key in (task.meta.id, task.service_id)})
        for task in tasks.values():
            if task.service_id not in self._services and (rules := self._rules(task.service_id)):
                self.boundary.run(task.service_id, self._watch, task.service_id, rules)
            if (service := self._services.get(task.service_id)) is not None and task.meta.id not in service.followers:
                service.followers[task.meta.id] = trio.CancelScope()
                nursery.start_soon(self._follow, task, service, service.followers[task.meta.id])

    def _watch(self, service_id: str, rules: Sequence[AlertRule]) -> None:
        matches = [_Matches(rule, LogPattern(rule.log_pattern), deque(maxlen=rule.count or 1)) for rule in rules]
        self._services[service_id] = _WatchedService(matches)

    async def _follow(self, task: Task, watched: _WatchedService, scope: trio.CancelScope) -> None:
        """Reads a task's log from the start of the longest rule window, so that a restarted daemon loses no match."""
        began_unix_ms = clock.unix_ms()
        since_unix_ms = began_unix_ms - int(1000 * max(match.within_s for match in watched.matches))
        with scope, self.boundary.containing(task.meta.id):
            while True:
                is_still_on_host = task.meta.id in watched.followers
                try:
                    await self._read(task, watched, since_unix_ms, began_unix_ms)
                    return
                except NotFound:
                    pass
                except (RuntimeFailure, OSError) as error:
                    logger.debug("the log of %s cannot be read for alerts: %s", task.meta.name, error)
                    since_unix_ms = clock.unix_ms()
                if not is_still_on_host:
                    return
                await trio.sleep(PAUSE_S)

    async def _read(self, task: Task, watched: _WatchedService, since_unix_ms: int, began_unix_ms: int) -> None:
        log = self._runtime.read_log(task.meta.id, follow=True, choice=LogChoice(since_unix_ms=since_unix_ms))
        lines: list[LogLine] = []
        gap_count = 0
        async for line in log:
            lines.append(line)
            if log.has_buffered_line:
                continue
            hits, cpu_s = await trio.to_thread.run_sync(_match_lines, watched.matches, lines)
            now_s = clock.monotonic_s()
            now_unix_ms = clock.unix_ms()
            if log.gap_count > gap_count:
                gap_count = log.gap_count
                watched.skipped_s = now_s
            for matches, hit in hits:
                # A new line is timed when it is read, so it still counts if reading lags behind writing.
                unix_ms = hit.unix_ns // 1_000_000
                matches.add(task, hit.text, now_s - (unix_ms < began_unix_ms) * (now_unix_ms - unix_ms) / 1000)
            tenant = task.meta.tenant
            self._throttled_until_s[tenant] = max(self._throttled_until_s.get(tenant, now_s), now_s) + cpu_s / SHARE_MAX
            size_bytes = sum(len(line.text) for line in lines)
            is_behind = size_bytes >= FULL_READ_BYTES_MIN or len(lines) >= FULL_READ_LINES_MIN
            lines = []
            await trio.sleep(max(self._throttled_until_s[tenant] - now_s, 0 if is_behind else PAUSE_S))


def _match_lines(
    rule_states: Sequence[_Matches], lines: Sequence[LogLine]
) -> tuple[list[tuple[_Matches, LogLine]], float]:
    """Returns the matching (rule, line) pairs and the CPU seconds that matching took."""
    began_s = clock.thread_cpu_s()
    hits = [(rule, line) for rule in rule_states for line in lines if rule.pattern.matches(line.text)]
    return hits, clock.thread_cpu_s() - began_s
