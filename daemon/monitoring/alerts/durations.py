"""Measures how long problems last and how often they return, on the leader's monotonic clock. Pure.

A new leader reads from the store how long pending alerts have lasted, and restarts the time for which a problem must
be absent before its alert resolves.

An episode is one continuous stretch of a problem. An `excused` problem is planned or not known to be over, and does not
count as present.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field

from daemon.monitoring.alerts.states import is_open
from daemon.monitoring.health.problems import Key, Problem, key_of
from proto.alerts_pb2 import Alert

GAP_S_MAX = 12.0  # a problem that returns within this time counts as continuous
FLAPPING_WINDOW_S = 600.0  # an episode of a problem counts towards flapping for this long after it has ended
FLAPPING_EPISODES_MIN = 3
TURN_S_MIN = 10.0  # a shorter problem, as just after a host's return, does not take over an outage's time


@dataclass
class Durations:
    """Tracks when each problem began and when it was last seen."""

    since_s: dict[Key, float] = field(default_factory=dict)
    last_s: dict[Key, float] = field(default_factory=dict)
    gone_s: dict[Key, float] = field(default_factory=dict)  # when an open alert's problem went away
    _past: dict[Key, list[tuple[float, float]]] = field(default_factory=dict)  # start and end of recent episodes
    _outages: dict[str, tuple[float, float]] = field(default_factory=dict)  # start and last sight, by group
    outage_s: dict[Key, float] = field(default_factory=dict)  # how long an outage has lasted, by its oldest problem

    def note(self, problems: Mapping[Key, Problem], alerts: Iterable[Alert], now_s: float, now_unix_ms: int) -> None:
        """Updates the times from the problems that exist now and the stored alerts."""
        stored = {key_of(alert): alert for alert in alerts if is_open(alert)}
        for key, problem in problems.items():
            if problem.excused:
                continue
            if key not in self.since_s:
                inherited = key in stored and key not in self.gone_s
                self.since_s[key] = now_s - (max(0, now_unix_ms - stored[key].since_unix_ms) / 1000 if inherited else 0)
            self.last_s[key] = now_s
        for key in [key for key, last_s in self.last_s.items() if now_s - last_s > GAP_S_MAX]:
            self._past.setdefault(key, []).append((self.since_s.pop(key), self.last_s.pop(key)))
        self._note_outages(problems.values(), stored, now_s)
        gone = (key for key, alert in stored.items() if key not in problems or not problems[key].keeps_open(alert))
        self.gone_s = {key: self.gone_s.get(key, now_s) for key in gone}
        for key in list(self._past):
            # Past episodes are kept until the problem's alert resolves.
            oldest_s = self.gone_s.get(key, now_s) - FLAPPING_WINDOW_S
            if recent := [(start, end) for start, end in self._past.pop(key) if end >= oldest_s]:
                self._past[key] = recent

    def _note_outages(self, problems: Iterable[Problem], stored: Mapping[Key, Alert], now_s: float) -> None:
        """An app's outage goes on while its causes take turns. Its time ends when one of their alerts fires."""
        outages = [problem for problem in problems if problem.outage and not problem.excused]
        recent = {group: times for group, times in self._outages.items() if now_s - times[1] <= GAP_S_MAX}
        recent |= {each.group: (recent.get(each.group, (now_s,))[0], now_s) for each in outages}
        reported = {each.group for each in outages if stored.get(each.key, Alert()).state == Alert.STATE_FIRING}
        self._outages = {group: times for group, times in recent.items() if group not in reported}
        oldest = {each.group: each.key for each in sorted(outages, key=lambda each: -self.since_s[each.key])}
        self.outage_s = {
            key: now_s - self._outages[group][0]
            for group, key in oldest.items()
            if group in self._outages and now_s - self.since_s[key] >= TURN_S_MIN
        }

    def flapping(self, key: Key) -> list[tuple[float, float]]:
        """Returns the start and end of a problem's recent episodes, oldest first, if it keeps coming back."""
        current = [(self.since_s[key], self.last_s[key])] if key in self.since_s else []
        episodes = [*self._past.get(key, ()), *current]
        return episodes if len(episodes) >= FLAPPING_EPISODES_MIN else []
