"""Determines what is currently wrong with a host, a service or a volume. Pure."""

from __future__ import annotations

from typing import Any

from daemon.monitoring.summaries.tallies import Tally, task_problem
from daemon.node.host.conditions import BLOCKING
from daemon.state.tenants import app_of
from proto import objects_pb2 as objects
from proto.summaries_pb2 import Problem


def node_problem(node: objects.Node) -> Problem | None:
    if node.state in (objects.NODE_STATE_DOWN, objects.NODE_STATE_SILENT):
        word = "down" if node.state == objects.NODE_STATE_DOWN else "silent"
        return _problem(Problem.KIND_NODE_DOWN, node, _joined(word, node.state_message), node.state_since_unix_ms)
    if lacking := node.description.missing_features:
        return _problem(Problem.KIND_NODE_UNFIT, node, _joined("gets no tasks", "; ".join(lacking)), 0)
    for condition in node.conditions:
        if condition.kind in BLOCKING:
            message = _joined("gets no new tasks", condition.message)
            return _problem(Problem.KIND_NODE_UNFIT, node, message, condition.since_unix_ms)
    return None


def service_problem(service: objects.Service, tally: Tally) -> Problem | None:
    if service.removing:
        return None
    rollout, suspect = service.rollout, tally.suspect
    reason = task_problem(suspect) if suspect is not None else ""
    if tally.ready < tally.wanted:
        kind = Problem.KIND_BELOW_REPLICAS if tally.ready else Problem.KIND_SERVICE_DOWN
        message = _joined(f"{tally.ready} of {tally.wanted} ready", reason)
        found = _problem(kind, service, message, tally.since_unix_ms)
    elif rollout.state == rollout.STATE_FAILED or (rollout.state == rollout.STATE_GOING and _waits(rollout, reason)):
        word = "has failed" if rollout.state == rollout.STATE_FAILED else "is held up"
        message = _joined(f"its rollout {word}", rollout.message or reason)
        found = _problem(Problem.KIND_ROLLOUT_STUCK, service, message, rollout.started_unix_ms)
    elif (run := last_run(service)) is not None and run.outcome == run.OUTCOME_FAILED and not service.spec.job.once:
        message = _joined(f"run {run.number} failed", run.message)
        found = _problem(Problem.KIND_JOB_FAILED, service, message, run.finished_unix_ms)
    else:
        return None
    if suspect is not None:
        found.task_id, found.task_name = suspect.meta.id, suspect.meta.name
    return found


def volume_problem(volume: objects.Volume) -> Problem | None:
    message = next((each.message for each in volume.problems if each.level), volume.problem)
    return _problem(Problem.KIND_VOLUME, volume, message, 0) if message and not volume.removing else None


def last_run(service: objects.Service) -> objects.JobRun | None:
    """Returns the job's newest finished run."""
    return next((run for run in reversed(service.runs) if run.outcome), None)


def _waits(rollout: objects.Rollout, reason: str) -> bool:
    """Returns whether the rollout is held up. A rollback's message gives its cause, so it does not count."""
    return bool(reason or (rollout.message and not rollout.back_to))


def _joined(what: str, why: str) -> str:
    return f"{what}: {why}" if why else what


def _problem(kind: Problem.Kind.ValueType, stored: Any, message: str, since_unix_ms: int) -> Problem:
    meta = stored.meta
    return Problem(
        kind=kind,
        id=meta.id,
        name=meta.name,
        tenant="" if isinstance(stored, objects.Node) else meta.tenant,
        app=app_of(stored),
        message=message,
        since_unix_ms=since_unix_ms,
    )
