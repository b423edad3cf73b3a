"""Tasks on hosts that no longer fit their constraints: a label was changed, a host's role, or a tenant's pool. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from daemon.state import constraints
from daemon.state.services import follows_hosts, is_job
from daemon.state.task_spec import spec_of
from daemon.state.tasks import alive, assigned
from proto import objects_pb2 as objects


def misfits(tasks: Iterable[objects.Task], nodes: Mapping[str, objects.Node]) -> dict[str, str]:
    """Id of each task that is to move -> why. Where no host that takes tasks would fit, they stay."""
    return {task.meta.id: why for task, why in misplaced(tasks, nodes) if _fits_another(task, nodes)}


def misplaced(tasks: Iterable[objects.Task], nodes: Mapping[str, objects.Node]) -> Iterable[tuple[objects.Task, str]]:
    """All that are where they may not be, and why. Of a service that follows hosts the slot goes at once, and what runs
    to its end does so."""
    known: dict[tuple[str, ...], str | None] = {}
    constrained: dict[str, bool] = {}  # by revision id, so that most tasks are passed over without reading a spec
    for task in tasks:
        node, revision_id = nodes.get(task.node_id), task.revision_id
        if not revision_id or revision_id not in constrained:
            constrained[revision_id] = bool(spec_of(task).constraints)
        if node is None or not (constrained[revision_id] or task.zone or node.closed_to or node.reserved_for):
            continue
        if not assigned(task) or not alive(task) or follows_hosts(spec_of(task)) or is_job(spec_of(task)):
            continue
        key = (task.node_id, task.meta.tenant, task.zone, *spec_of(task).constraints)
        if key not in known:
            known[key] = constraints.misfit(constraints.of_task(task), task.meta.tenant, node)
        if why := known[key]:
            yield task, f"{node.meta.name} {why}"


def _fits_another(task: objects.Task, nodes: Mapping[str, objects.Node]) -> bool:
    needed = constraints.of_task(task)
    return any(
        node.state == objects.NODE_STATE_READY
        and node.availability == objects.AVAILABILITY_ACTIVE
        and constraints.misfit(needed, task.meta.tenant, node) is None
        for node in nodes.values()
    )
