"""Runs a container's Docker-style health check for as long as it runs, and reports each change of its health.

An "excuse" is a reason, supplied by the caller, not to restart a container whose check fails.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass

import trio

from proto import objects_pb2
from proto.objects_pb2 import Health
from runtime.errors import NotFound, RuntimeFailure, TimedOut, Unavailable
from runtime.health import plan as health_plan
from runtime.health.plan import Check, HealthState, effective

log = logging.getLogger(__name__)

OUTPUT_LENGTH_MAX = 512  # characters of a failed probe's output that are reported

# (command, timeout_ms) -> (exit code, output); raises RuntimeFailure. See Runtime.run_check.
Probe = Callable[[Sequence[str], int], Awaitable[tuple[int, bytes]]]


@dataclass(frozen=True)
class HealthReport:
    health: objects_pb2.Health.ValueType
    message: str  # from the last failed probe; empty when healthy
    spared: bool = False  # unhealthy, but kept running because of an Excuse


@dataclass(frozen=True)
class Excuse:
    """Explains why a container should keep running although its check fails."""

    reason: str
    is_starting: bool = False  # the container counts as starting, not yet as unhealthy
    is_last_resort: bool = False  # it replaces a current excuse only after `check.retries` more failed probes


FindExcuse = Callable[[bool], Excuse | None]  # called after each probe with whether it passed


async def run_healthcheck(
    check: Check,
    probe: Probe,
    report: Callable[[HealthReport], None],
    health: objects_pb2.Health.ValueType = Health.HEALTH_STARTING,
    find_excuse: FindExcuse | None = None,
) -> None:
    """Reports the last known `health` and then every change, until `probe` raises NotFound.

    A probe is skipped if containerd is unavailable. When an excuse ends, the container gets all its retries again.
    """
    state = HealthState(started_ms=_now_ms(), health=health)
    report(HealthReport(state.health, ""))
    excuse: Excuse | None = None
    last_verdict: tuple[int, Excuse | None] = state.health, None
    unexcused_count = 0
    while True:
        await trio.sleep(health_plan.wait_ms(check, state, _now_ms()) / 1000)
        try:
            code, output = await probe(check.command, check.timeout_ms)
            passed = code == 0
            message = f"exit code {code}: {_readable(output)}".removesuffix(": ")
        except NotFound:
            return
        except Unavailable as error:
            log.debug("a probe is left out: %s", error)
            continue
        except TimedOut:
            passed = False
            message = f"no answer within {check.timeout_ms} ms"
        except RuntimeFailure as error:
            passed = False
            message = str(error)
        state = health_plan.after_probe(check, state, passed, _now_ms())
        new_excuse = find_excuse(passed) if find_excuse is not None else None
        applies_now = passed or (new_excuse is not None and not (new_excuse.is_last_resort and excuse))
        unexcused_count = 0 if applies_now else unexcused_count + 1
        if applies_now or unexcused_count >= check.retries:
            excuse = new_excuse
        verdict = state.health, excuse if state.health == Health.HEALTH_UNHEALTHY else None
        if verdict != last_verdict:
            last_verdict = verdict
            report(_report_of(*verdict, message))


def _report_of(health: objects_pb2.Health.ValueType, excuse: Excuse | None, message: str) -> HealthReport:
    if excuse is None:
        return HealthReport(health, "" if health == Health.HEALTH_HEALTHY else message)
    message = f"it keeps running, since {excuse.reason}; {message}"
    return HealthReport(Health.HEALTH_STARTING if excuse.is_starting else health, message, not excuse.is_starting)


def _now_ms() -> int:
    return int(trio.current_time() * 1000)


def _readable(output: bytes) -> str:
    return output.decode(errors="replace").strip()[:OUTPUT_LENGTH_MAX]


__all__ = ["Check", "Excuse", "FindExcuse", "HealthReport", "Probe", "effective", "run_healthcheck"]
