"""Reads the cluster's current problems and prints them, for `ls`, `ps`, `show`, `status`, `host ls` and `why`."""

from __future__ import annotations

from collections.abc import Container, Iterable, Sequence
from typing import Any, cast

import grpc

from cli.printing import humanize, output
from connection.cluster import Cluster
from connection.failure import CommandFailed
from proto import control_pb2, objects_pb2
from proto.alerts_pb2 import HEALTH_STATE_STARTING, CurrentProblem, HealthState, ListProblemsReply, ListProblemsRequest
from spec.formatting import in_tenant, names_text
from spec.stored import noun_of

OPTIONAL_CALL_SECONDS_MAX = 2.0  # timeout for reading problems that are only an addition to a listing
MENTIONED_MAX = 10  # the most problems that `summaries` lists
CAUSES_MAX = 5


def read_problems(cluster: Cluster, target: str) -> ListProblemsReply | None:
    """Returns the target's problems, or None if the cluster is too old to list them. Raises CommandFailed."""
    try:
        return cluster.read(f"explain {target or 'the problems'}").ListProblems(ListProblemsRequest(target=target))
    except CommandFailed as failure:
        cause = failure.__cause__
        if isinstance(cause, grpc.RpcError) and cast("Any", cause).code() == grpc.StatusCode.UNIMPLEMENTED:
            return None
        raise


def problems_if_known(cluster: Cluster, target: str = "") -> ListProblemsReply | None:
    """Returns the problems, or None if the call fails or is slow, since listings must work without them."""
    request = ListProblemsRequest(target=target)
    try:
        return cluster.ask_once(
            "list problems", lambda control: control.ListProblems(request, timeout=OPTIONAL_CALL_SECONDS_MAX)
        )
    except CommandFailed:
        return None


def app_state(view: control_pb2.AppView, reply: ListProblemsReply | None) -> str:
    if reply is None:
        return "unknown"
    if state := reply.app_states.get(f"{view.app.meta.tenant}/{view.app.meta.name}"):
        return _state_name(state)
    if view.service_stopped_count and not view.task_wanted_count:
        return "stopped"
    return "healthy" if view.task_wanted_count or view.job_count else "stopped"


def service_state(view: control_pb2.ServiceView, reply: ListProblemsReply | None) -> str:
    """Returns the service's health state. `reply` must hold only this service's problems."""
    if reply is None:
        return "unknown"
    if reply.problems:
        return _state_name(max(problem.state for problem in reply.problems))
    is_job = view.service.spec.kind not in (objects_pb2.SERVICE_KIND_REPLICATED, objects_pb2.SERVICE_KIND_GLOBAL)
    return "healthy" if (view.running or is_job) and not view.service.stopped else "stopped"


def print_problems(problems: Sequence[CurrentProblem]) -> None:
    """Prints each problem with its causes, and the advice for the root cause.

    Problems that have the same root cause are grouped, and its advice is printed once.
    """
    groups: dict[tuple[str, str, str], list[CurrentProblem]] = {}
    for problem in _without_causes(problems):
        root_first = (*reversed(problem.causes), problem)
        advice = next(filter(None, (entry.advice for entry in root_first)), "")
        groups.setdefault((root_first[0].subject_id, root_first[0].name, advice), []).append(problem)
    for number, ((*_, advice), group) in enumerate(groups.items()):
        if number:
            print()
        for problem in group:
            print(_summary(problem))
            for cause in problem.causes:
                prefix = "" if cause.subject_id == problem.subject_id else f"{_subject(cause)}: "
                print(f"  because {prefix}{cause.reason}")
        if advice:
            print(f"  What to do: {advice}")


def summaries(problems: Iterable[CurrentProblem]) -> list[str]:
    """Returns a line for each of the worst problems. Tasks that are only starting get none."""
    lines = [_summary(problem) for problem in problems if problem.state != HEALTH_STATE_STARTING]
    if len(lines) > MENTIONED_MAX:
        lines[MENTIONED_MAX:] = [f"and {len(lines) - MENTIONED_MAX} more: fairway why"]
    return lines


def warn_of_causes(problems: Iterable[CurrentProblem], service_ids: Container[str]) -> None:
    """Warns once of each root cause of these services' problems, with advice."""
    effects_by_cause: dict[tuple[str, str], list[CurrentProblem]] = {}
    for problem in problems:
        if problem.subject_id in service_ids and problem.causes and problem.causes[-1].subject_id not in service_ids:
            root = problem.causes[-1]
            effects_by_cause.setdefault((root.subject_id, root.name), []).append(problem)
    for effects in [*effects_by_cause.values()][:CAUSES_MAX]:
        root = effects[0].causes[-1]
        services = names_text(sorted({effect.subject for effect in effects}), "services")
        advice = f"; {root.advice}" if root.advice else ""
        output.warn(f"for {services}, the cause is {_subject(root)}: {root.reason}{advice}")
    if len(effects_by_cause) > CAUSES_MAX:
        output.warn(f"and {len(effects_by_cause) - CAUSES_MAX} more causes: fairway why")


def _without_causes(problems: Sequence[CurrentProblem]) -> list[CurrentProblem]:
    """Leaves out the problems that are printed as the cause of another."""
    causes = {(cause.subject_id, cause.name) for problem in problems for cause in problem.causes}
    return [problem for problem in problems if (problem.subject_id, problem.name) not in causes]


def _summary(problem: CurrentProblem) -> str:
    state = max(entry.state for entry in (problem, *problem.causes) if entry.subject_id == problem.subject_id)
    return f"{_subject(problem)} ({_state_name(state)}): {problem.reason}"


def _subject(problem: CurrentProblem) -> str:
    return f"{noun_of(problem.subject_kind)} {in_tenant(problem.subject, problem.tenant)}"


def _state_name(state: HealthState.ValueType) -> str:
    return humanize.enum(HealthState.DESCRIPTOR, state)
