"""Schedules start, live, ready and primary probes and interprets their results, without I/O.

The caller passes times in milliseconds, all from the same clock. Each time a task's readiness flaps again, it needs
twice as many consecutive successes to get traffic. That delays its readiness by at most HOLD_MS_MAX.

Start, live and ready probes work like Kubernetes' startup, liveness and readiness probes. A primary probe passes in the
one task that is currently its service's primary, such as a database's.
"""

from __future__ import annotations

import enum
from dataclasses import dataclass, replace

from proto.objects_pb2 import Probe

TIMEOUT_MS_DEFAULT = 3_000
EARLY_INTERVAL_MS = 1_000  # used until a ready probe first passes, so that a long interval does not delay startup
STEADY_MS = 600_000  # losing readiness after this long is not flapping
HOLD_MS_MAX = 300_000
FLAPS_MAX = 20


class Kind(enum.Enum):
    START = "start"
    LIVE = "live"
    READY = "ready"
    PRIMARY = "primary"


@dataclass(frozen=True)
class Pace:
    """Holds a probe's timing and its thresholds of consecutive results."""

    interval_ms: int
    timeout_ms: int
    failures: int
    successes: int
    holds: bool = True  # whether a task that flaps needs more successes to be ready again


PACES = {
    Kind.START: Pace(1_000, TIMEOUT_MS_DEFAULT, 120, 1),
    Kind.LIVE: Pace(10_000, TIMEOUT_MS_DEFAULT, 3, 1),
    Kind.READY: Pace(5_000, TIMEOUT_MS_DEFAULT, 3, 1),
    Kind.PRIMARY: Pace(1_000, TIMEOUT_MS_DEFAULT, 2, 1),
}


@dataclass(frozen=True)
class ProbeState:
    verdict: bool | None = None  # None until the probe first passes
    failures: int = 0  # in a row
    successes: int = 0  # in a row
    flaps: int = 0  # how often the task lost readiness soon after becoming ready
    passed_since_ms: int = 0


def pace_of(kind: Kind, probe: Probe) -> Pace:
    """Returns the probe's settings, with the defaults of its kind filled in."""
    defaults = PACES[kind]
    return Pace(
        probe.interval_ms or defaults.interval_ms,
        probe.timeout_ms or defaults.timeout_ms,
        probe.failures or defaults.failures,
        probe.successes or defaults.successes,
    )


def wait_ms(kind: Kind, pace: Pace, state: ProbeState) -> int:
    """Returns the delay between the end of one probe and the start of the next."""
    if kind is Kind.READY and state.verdict is None:
        return min(pace.interval_ms, EARLY_INTERVAL_MS)
    return pace.interval_ms


def successes_needed(pace: Pace, state: ProbeState) -> int:
    """Returns how many consecutive successes a failing probe needs to pass."""
    successes_max = max(pace.successes, HOLD_MS_MAX // pace.interval_ms if pace.holds else 0)
    return min(pace.successes << max(state.flaps - 1, 0), successes_max)


def after_probe(kind: Kind, pace: Pace, state: ProbeState, passed: bool, now_ms: int) -> ProbeState:
    """Returns the state after a probe. For start and live probes, a False verdict is final."""
    if passed:
        successes = state.successes + 1
        new_state = replace(state, successes=successes, failures=0)
        if state.verdict is not True and successes >= successes_needed(pace, state):
            return replace(new_state, verdict=True, passed_since_ms=now_ms)
        return new_state
    failures = state.failures + 1
    new_state = replace(state, failures=failures, successes=0)
    if failures < pace.failures or state.verdict is False:
        return new_state
    if kind is not Kind.READY:
        return replace(new_state, verdict=False)
    if state.verdict is None:
        return new_state  # the task has never been ready, so this is not a flap
    was_stable = now_ms - state.passed_since_ms >= STEADY_MS
    return replace(new_state, verdict=False, flaps=1 if was_stable else min(state.flaps + 1, FLAPS_MAX))


def is_over(kind: Kind, state: ProbeState) -> bool:
    """Returns whether probing stops, because a start probe has a verdict or a live probe has failed."""
    return state.verdict is False if kind is Kind.LIVE else kind is Kind.START and state.verdict is not None
