"""Resolves the names by which a task refers to its volumes. Pure."""

from __future__ import annotations

from daemon.node.host.view import HostView
from daemon.state.tasks import named_volumes
from proto import objects_pb2 as objects


def volume_ids(task: objects.Task, view: HostView) -> dict[str, str]:
    """Returns the ids of a task's named volumes, by the names that the task uses."""
    names = named_volumes(task.spec)
    app = (task.meta.tenant, task.app)
    own = (each for each in (view.volumes if names else ()) if each.meta.name in names)
    return {each.meta.name: each.meta.id for each in own if (each.meta.tenant, each.app) == app} | {
        **task.spec.external_volumes
    }
