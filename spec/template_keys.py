"""Expands Swarm templates in `hostname`, `environment` and the `name` of a volume.

Hosts expand the first two when they create a container, so the stored spec keeps the text as written. A volume name
that differs from task to task makes a replicated service stateful, which gives each task its own volumes.

A `Subject` holds the values with which a template is expanded for one task. A volume's `shared_name` is its Compose
`name`.
"""

from __future__ import annotations

import contextlib
import re
from collections.abc import Iterator
from copy import deepcopy
from typing import Any

from proto import control_pb2 as control
from proto import objects_pb2 as objects
from spec.placement import GLOBAL_KINDS
from spec.problems import KeyPath
from spec.templates import LABELS, Budget, Subject, TemplateError, fill, placeholders_in

HOSTNAME_WORK_CHARACTERS_MAX = 4096  # limits the work for one host name, because the leader expands that of every task
_HOSTNAME = re.compile(
    r"(?=.{1,63}$)[A-Za-z0-9_]([A-Za-z0-9_-]*[A-Za-z0-9_])?(\.[A-Za-z0-9_]([A-Za-z0-9_-]*[A-Za-z0-9_])?)*"
)
_VARY_BY_SERVICE = frozenset({".Service.ID", ".Service.Name", ".Task.ID", ".Task.Name"})
_VARY_BY_TASK = frozenset({".Task.ID", ".Task.Name"})
_VARY_BY_NODE = frozenset({".Node.ID", ".Node.Hostname"})


def hostname_problem(name: str) -> str:
    if _HOSTNAME.fullmatch(name):
        return ""
    return f"{name!r} is not a host name (letters, digits, -, _ and ., at most 63 characters)"


def texts_with_braces(container: objects.ContainerSpec) -> list[str]:
    """Returns the host name and variable values that may be templates for the host to expand."""
    texts = [container.hostname, *(value for variables in _environments(container) for value in variables.values())]
    return [text for text in texts if "{{" in text]


def filled_container(container: objects.ContainerSpec, subject: Subject) -> objects.ContainerSpec:
    """Returns a copy of the container with its templates expanded.

    A variable that cannot be expanded stays as written. Raises TemplateError if the host name cannot be expanded.
    """
    expanded = deepcopy(container)
    budget = Budget()
    expanded.hostname = filled_hostname(container.hostname, subject) if container.hostname else ""
    for variables in _environments(expanded):
        for name in sorted(variables):
            with contextlib.suppress(TemplateError):  # the deploy has already warned about it
                variables[name] = fill(variables[name], subject, budget)
    return expanded


def _environments(container: objects.ContainerSpec) -> Iterator[Any]:
    yield container.environment
    yield from (init.environment for init in container.init_tasks)


def filled_hostname(text: str, subject: Subject) -> str:
    """Expands the template of a host name. Raises TemplateError."""
    name = fill(text, subject, Budget(HOSTNAME_WORK_CHARACTERS_MAX))
    if problem := hostname_problem(name):
        raise TemplateError(problem)
    return name


def _sample_subject(app: control.AppSpec, name: str) -> Subject:
    spec = app.services[name]
    labels = app.service_labels[name].values if name in app.service_labels else {}
    slot = Subject.node_id if spec.kind in GLOBAL_KINDS else "1"
    return Subject(app.name, name, labels, spec.container.image, slot=slot)


def check_hostname(context: Any, at: KeyPath) -> None:
    text = context.spec.container.hostname
    try:
        filled_hostname(text, _sample_subject(context.app, context.name))
    except TemplateError as error:
        at.refuse(f"the template {text!r} gives no host name: {error}" if "{{" in text else str(error))


def settle_templates(app: control.AppSpec, at: KeyPath) -> None:
    """Resolves volume names in place, and warns of templates that are not expanded. `at` is the file's root."""
    for name, spec in app.services.items():
        key_path = at["services"][name]
        subject = _sample_subject(app, name)
        budget = Budget()
        for variable, text in sorted(spec.container.environment.items()):
            try:
                if "{{" in text:
                    fill(text, subject, budget)
            except TemplateError as error:
                key_path["environment"][variable].warn(
                    f"is passed as written, not filled in as a Swarm template: {error}"
                )
        paths = (path for mount in spec.container.mounts for path in (mount.source, mount.target))
        if any(map(placeholders_in, paths)):
            key_path["volumes"].warn("Swarm templates are not filled in for paths; use one in the name of a volume")
    per_task_volumes: set[str] = set()
    for key in sorted(app.volumes):
        volume = app.volumes[key]
        key_path = at["volumes"][key]
        if any(map(placeholders_in, volume.driver_options.values())):
            key_path["driver_opts"].warn("Swarm templates are not filled in here: all tasks mount the path as written")
        if "{{" in volume.shared_name:
            try:
                per_task_volumes.update(_resolve_volume_name(app, key, key_path["name"]))
            except TemplateError as error:
                key_path["name"].refuse(f"cannot be filled in as a Swarm template: {error}")
    for name in app.services:
        if _volumes_of(app, name) & per_task_volumes:
            _give_each_task_its_volumes(app, name, per_task_volumes, at["services"][name]["volumes"])


def _volumes_of(app: control.AppSpec, service: str) -> set[str]:
    """Returns the service's named volumes that Fairway manages itself."""
    mounts = app.services[service].container.mounts
    sources = {mount.source for mount in mounts if mount.kind == objects.Mount.KIND_VOLUME}
    return {key for key in sources if key in app.volumes and not app.volumes[key].driver_options}


def _resolve_volume_name(app: control.AppSpec, key: str, at: KeyPath) -> list[str]:
    """Resolves a templated volume name, and returns the keys of the per-task volumes. Raises TemplateError."""
    volume = app.volumes[key]
    text = volume.shared_name
    placeholders = placeholders_in(volume.shared_name)
    mounting_services = [name for name in sorted(app.services) if key in _volumes_of(app, name)]
    names = {name: fill(text, _sample_subject(app, name)) for name in mounting_services}
    if not placeholders:
        return []  # refused later, as a name with braces
    volume.ClearField("shared_name")
    varies_by_task = bool(placeholders & {".Task.Slot", *_VARY_BY_TASK, *_VARY_BY_NODE})
    if volume.external and (varies_by_task or placeholders - {".Service.Name", LABELS}):
        raise TemplateError("an external volume is the same for all tasks; remove `external` to get one for each task")
    if not placeholders & _VARY_BY_SERVICE and len(set(names.values())) > 1:
        raise TemplateError(
            f"it differs between {' and '.join(mounting_services)}; give each of them a volume of its own"
        )
    if placeholders & _VARY_BY_TASK:
        at.warn("each task has a volume of its own, which the task that replaces it keeps; Swarm starts with a new one")
    elif placeholders & _VARY_BY_NODE and any(
        app.services[name].kind not in GLOBAL_KINDS for name in mounting_services
    ):
        at.warn("each task has a volume of its own and stays on its host; Swarm shares one between a host's tasks")
    keys = {
        name: _copy_for_service(app, key, name) if placeholders & _VARY_BY_SERVICE else key
        for name in mounting_services
    }
    if mounting_services and key not in keys.values():
        del app.volumes[key]
    if placeholders <= {".Service.Name", LABELS}:
        for name, volume_key in keys.items():
            app.volumes[volume_key].shared_name = names[name]
    return list(keys.values()) if varies_by_task else []


def _copy_for_service(app: control.AppSpec, key: str, service: str) -> str:
    """Replaces the volume `key` with a copy for this service, regardless of other services. Returns the new key."""
    copy_key = f"{key}-{service}"
    if copy_key in app.volumes:
        raise TemplateError(f"the volume of {service} is called {copy_key}, and the file has another one of that name")
    app.volumes[copy_key].CopyFrom(app.volumes[key])
    for mount in app.services[service].container.mounts:
        if mount.kind == objects.Mount.KIND_VOLUME and mount.source == key:
            mount.source = copy_key
    return copy_key


def _give_each_task_its_volumes(app: control.AppSpec, name: str, per_task_volumes: set[str], at: KeyPath) -> None:
    spec = app.services[name]
    if spec.kind in GLOBAL_KINDS or spec.HasField("stateful"):
        return  # all of its volumes are separate anyway
    if spec.kind != objects.SERVICE_KIND_REPLICATED:
        at.refuse("the tasks of a job cannot have a volume each; remove the template from the volume's name")
    elif shared := sorted(_volumes_of(app, name) - per_task_volumes):
        at.refuse(
            f"has a volume for each task, so its tasks cannot share {', '.join(shared)}; put {{{{.Task.Slot}}}} into "
            "the name of each, or use a network volume for what they share"
        )
    else:
        spec.stateful.unordered = True
