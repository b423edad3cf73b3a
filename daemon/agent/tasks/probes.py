"""Runs one task's start, live, ready and primary probes, together with its health check.

A task is ready when it is reachable, its start probe has passed once, and its ready probe and health check pass. It is
replaced when its start probe, live probe or health check fails; `find_excuse` can *spare* a task whose health check
fails, if replacing it would not help. A primary probe tells whether the task is its service's primary; with one, the
task is ready only once that role is known.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable

import trio

from daemon.agent.tasks.runner import Readiness
from proto import objects_pb2 as objects
from runtime.health.healthcheck import Check, FindExcuse, HealthReport, run_healthcheck
from runtime.health.probe_plan import Kind, ProbeState
from runtime.health.probes import ProbeTarget, run_probe

SEEN_READY = (objects.HEALTH_HEALTHY, objects.HEALTH_NOT_READY)
Report = Callable[[Readiness], None]


class TaskProbes:
    """Derives readiness from probes. `known`, the last reported readiness, applies until a probe changes it."""

    def __init__(
        self,
        probes: objects.Probes,
        check: Check | None,
        target: ProbeTarget,
        known: Readiness,
        report: Report,
        find_excuse: FindExcuse | None = None,
    ) -> None:
        self._find_excuse = find_excuse
        self._is_spared = False
        self._probes = probes
        self._check = check
        self._target = target
        self._report = report
        self._was_ready = known.ready or known.health in SEEN_READY
        self._failure = ""  # why the task is to be replaced
        self._tolerated_problem = ""  # what is wrong with a task that runs on despite being unhealthy
        self._failed = trio.Event()
        self._blockers: dict[str, str] = {}  # what keeps it from being ready -> a message for users
        if probes.HasField("start") and not self._was_ready:
            self._blockers["start"] = "its start probe has not passed yet"
        if not known.ready:
            self._blockers["reach"] = ""
            if check is not None:
                self._blockers["check"] = "its health check has not passed yet"
            if probes.HasField("ready"):
                self._blockers["ready"] = "its ready probe has not passed yet"
            if probes.HasField("primary"):
                self._blockers["role"] = ""
        self._primary = known.primary
        self._ready = ProbeState(None if not self._was_ready else known.ready)

    async def run(self, wait_reachable: Callable[[Report], Awaitable[None]]) -> None:
        """Probes until the task must be replaced. `wait_reachable` returns when others can reach the task."""
        self._report_readiness()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._run_probes, wait_reachable)
            await self._failed.wait()
            nursery.cancel_scope.cancel()

    async def _run_probes(self, wait_reachable: Callable[[Report], Awaitable[None]]) -> None:
        if "start" in self._blockers:
            await run_probe(Kind.START, self._probes.start, self._target, self._note_start)
            if "start" in self._blockers:
                return  # it failed, or the container is gone
        async with trio.open_nursery() as nursery:
            if self._probes.HasField("live"):
                nursery.start_soon(run_probe, Kind.LIVE, self._probes.live, self._target, self._note_live)
            if self._probes.HasField("ready"):
                # A task whose readiness flapped normally waits before it gets traffic again. A standby does not, since
                # it may be the only task that can take over.
                delays_recovery = not self._probes.HasField("primary")
                ready_args = (
                    Kind.READY,
                    self._probes.ready,
                    self._target,
                    self._note_ready,
                    self._ready,
                    delays_recovery,
                )
                nursery.start_soon(run_probe, *ready_args)
            if self._probes.HasField("primary"):
                role = ProbeState(self._primary)
                nursery.start_soon(run_probe, Kind.PRIMARY, self._probes.primary, self._target, self._note_role, role)
            if "reach" in self._blockers:
                await wait_reachable(self._note_reachable)
                del self._blockers["reach"]
                self._report_readiness()
            if self._check is not None:
                initial_health = objects.HEALTH_STARTING if "check" in self._blockers else objects.HEALTH_HEALTHY
                nursery.start_soon(
                    run_healthcheck,
                    self._check,
                    self._execute_check,
                    self._note_check,
                    initial_health,
                    self._find_excuse,
                )

    async def _execute_check(self, command: object, timeout_ms: int) -> tuple[int, bytes]:
        assert self._check is not None
        return await self._target.execute(self._check.command, timeout_ms)

    def _note_start(self, state: ProbeState, problem: str) -> None:
        if state.verdict is False:
            self._fail(f"its start probe failed {state.failures} times in a row: {problem}")
        else:
            self._set_blocker("start", None if state.verdict else f"its start probe has not passed yet ({problem})")

    def _note_live(self, state: ProbeState, problem: str) -> None:
        if state.verdict is False:
            self._fail(f"its live probe failed {state.failures} times in a row: {problem}")

    def _note_ready(self, state: ProbeState, problem: str) -> None:
        failing = state.verdict is False
        if state.verdict:
            self._set_blocker("ready", None)
        elif problem:
            self._set_blocker("ready", f"its ready probe {'fails' if failing else 'has not passed yet'} ({problem})")
        elif failing:
            self._set_blocker(
                "ready", "its ready probe passes again, and must keep passing for a while before it gets traffic"
            )

    def _note_role(self, state: ProbeState, _problem: str) -> None:
        self._primary = bool(state.verdict)
        self._set_blocker("role", None)

    def _note_reachable(self, readiness: Readiness) -> None:
        self._set_blocker("reach", readiness.message.removeprefix("running; "))

    def _note_check(self, result: HealthReport) -> None:
        self._tolerated_problem = ""
        self._is_spared = result.spared and not self._probes.keep_unhealthy
        if result.health == objects.HEALTH_UNHEALTHY and (result.spared or self._probes.keep_unhealthy):
            self._tolerated_problem = f"unhealthy: {result.message}"
            self._set_blocker(
                "check", f"its health check fails ({result.message})" if "check" in self._blockers else None
            )
        elif result.health == objects.HEALTH_UNHEALTHY:
            self._fail(result.message)
        elif result.health == objects.HEALTH_HEALTHY:
            self._set_blocker("check", None)
        else:
            self._set_blocker(
                "check", "its health check has not passed yet" + (f" ({result.message})" if result.message else "")
            )

    def _set_blocker(self, name: str, message: str | None) -> None:
        if message is None:
            self._blockers.pop(name, None)
        else:
            self._blockers[name] = message
        self._report_readiness()

    def _fail(self, message: str) -> None:
        self._failure = message
        self._report_readiness()
        self._failed.set()

    def _report_readiness(self) -> None:
        if self._failure:
            self._report(Readiness(False, objects.HEALTH_UNHEALTHY, f"unhealthy: {self._failure}"))
        elif not self._blockers:
            self._was_ready = True
            health = objects.HEALTH_UNHEALTHY if self._tolerated_problem else objects.HEALTH_HEALTHY
            self._report(Readiness(True, health, self._tolerated_problem, self._primary, self._is_spared))
        elif self._is_spared and not self._was_ready:
            self._report(
                Readiness(False, objects.HEALTH_UNHEALTHY, self._tolerated_problem, self._primary, spared=True)
            )
        else:
            health = objects.HEALTH_NOT_READY if self._was_ready else objects.HEALTH_STARTING
            message = "; ".join(filter(None, self._blockers.values()))
            self._report(Readiness(False, health, f"running; {message}" if message else "", self._primary))
