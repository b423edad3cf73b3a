"""Lists the problems that one caller may see, each with its chain of causes. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from daemon.monitoring.health.problems import Key, Problem
from daemon.node.errors import Kind, Refused
from daemon.state import lookup
from daemon.state.tenants import tenant_of
from proto import objects_pb2 as objects
from proto.alerts_pb2 import Alert, CurrentProblem, ListProblemsReply
from raft.store import Store
from raft.view import would_show

PROBLEMS_MAX = 500
CAUSES_MAX = 5  # of one problem; the root is always among them


def list_problems(store: Store, problems: Mapping[Key, Problem], target: str) -> ListProblemsReply:
    """`store` is the caller's view. Raises Refused if `target` names nothing in it."""
    kind, ids = _find(store, target) if target else ("", set())
    app = store.get(objects.App, next(iter(ids))) if kind == "app" else None
    seen = {key: shown for key, each in problems.items() if (shown := _shown(store, each)) is not None}
    chosen = [
        key
        for key, each in seen.items()
        if not target or each.subject_id in ids or (app and (each.tenant, each.app) == (tenant_of(app), app.meta.name))
    ]
    chosen.sort(key=lambda key: (-seen[key].state, seen[key].tenant, seen[key].subject, key))
    reply = ListProblemsReply(target_kind=kind, left_out_count=max(0, len(chosen) - PROBLEMS_MAX))
    for each in (seen[key] for key in chosen if seen[key].app):
        name = f"{each.tenant}/{each.app}"
        reply.app_states[name] = max(reply.app_states[name], each.state)
    for key in chosen[:PROBLEMS_MAX]:
        causes = [seen[each] for each in _causes(problems, key) if each in seen]
        del causes[CAUSES_MAX - 1 : -1]
        reply.problems.append(seen[key])
        reply.problems[-1].causes.extend(causes)
    return reply


def _shown(store: Store, problem: Problem) -> CurrentProblem | None:
    """Returns None if the caller could not see its alert, or if it only keeps an alert open."""
    if not problem.reason:
        return None
    problem.describe(alert := Alert())
    if not would_show(store, alert):
        return None
    shared = ("app", "subject_kind", "subject", "subject_id", "reason", "advice", "task_id")
    fields: dict[str, Any] = {name: getattr(alert, name) for name in shared}
    return CurrentProblem(name=problem.name, tenant=problem.tenant, state=problem.state, **fields)


def _causes(problems: Mapping[Key, Problem], key: Key) -> Iterator[Key]:
    """Yields the nearest cause of a problem, then the nearest of that one, and so on."""
    passed = {key}
    while found := [each for each in problems[key].causes if each not in passed and _is_stated(problems.get(each))]:
        passed.add(key := found[-1])
        yield key


def _is_stated(problem: Problem | None) -> bool:
    return problem is not None and bool(problem.reason)


def _find(store: Store, target: str) -> tuple[str, set[str]]:
    """Returns the kind and ids of what `target` names. A task stands for its service."""

    app, _, name = target.rpartition("/")
    services = (each for each in store.table(objects.Service) if app in ("", each.app))
    if not any(
        {name, name.rpartition(".")[0] or name} & {each.meta.name, each.spec.container_name} for each in services
    ):
        # These come first, since a search of the tasks that fails compares the name with each of them.
        for kind, find in (("app", lookup.find_app), ("node", lookup.find_node), ("volume", lookup.find_volume)):
            try:
                return kind, {find(store, target).meta.id}
            except Refused as refused:
                if refused.kind is not Kind.NOT_FOUND:
                    raise
    ids = {task.service_id for task in lookup.find_tasks(store, target)}
    return "service", ids or {each.meta.id for each in lookup.find_services(store, target)}
