"""A task with Swarm's templates filled in. Pure."""

from __future__ import annotations

from proto import objects_pb2 as objects
from spec.placement import FOLLOWING
from spec.template_keys import filled_container, texts_with_braces
from spec.templates import LABELS, Subject

_MACHINES = {"amd64": "x86_64", "arm64": "aarch64"}  # Swarm names them as `uname -m` does


def keep_labels(task: objects.Task, service: objects.Service) -> None:
    """Gives a new task the labels of its service where its templates read them: hosts do not know services."""
    if any(LABELS in text for text in texts_with_braces(task.spec.container)):
        task.meta.labels.update(service.meta.labels)


def filled_task(task: objects.Task, node_name: str, architecture: str) -> objects.Task:
    """Itself where it has no template. `architecture`: of its host, in either spelling. Raises TemplateError."""
    if not texts_with_braces(task.spec.container):
        return task
    subject = Subject(
        task.app,
        task.service,
        task.meta.labels,
        task.spec.container.image,
        service_id=task.service_id,
        task_id=task.meta.id,
        slot=task.node_id if task.spec.kind in FOLLOWING else str(task.slot),
        node_id=task.node_id,
        node_name=node_name,
        architecture=_MACHINES.get(architecture, architecture),
    )
    filled = objects.Task()
    filled.CopyFrom(task)
    filled.spec.container.CopyFrom(filled_container(task.spec.container, subject))
    return filled
