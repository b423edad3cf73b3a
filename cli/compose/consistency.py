"""Checks that the parts of a Compose project agree with each other, and that every reference is defined.

`findings` collects the errors (`refuse`) and warnings. A `Node` is a YAML value, its `place` is its file and line, and
a `Path` is a path of keys.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from cli.compose.findings import Findings
from cli.compose.tree import Node, Path
from cli.shipping.names import is_path_volume_name
from spec.secret_variables import PLACEHOLDER

UNMOUNTED = "has no effect: no service mounts this volume"


def check(root: Node, disabled: Mapping[str, tuple[str, ...]], findings: Findings) -> None:
    """Reports inconsistencies. `root` has the enabled services; `disabled` maps the disabled ones to their profiles."""
    services = root.entries("services")
    for name, service in services.items():
        path: Path = ("services", name)
        if path in findings.refused:
            continue  # its errors have already been reported
        _check_settings(service, path, findings)
        _check_references(root, service, path, findings)
        for dependency_name, dependency in service.entries("depends_on").items():
            required = dependency.get("required")
            is_required = required is None or required.value is not False
            dependency_path: Path = (*path, "depends_on", dependency_name)
            if dependency_name in disabled and is_required:
                profiles = ", ".join(disabled[dependency_name])
                message = f"names the service {dependency_name!r}, which is there with --profile {profiles} only"
                findings.refuse(dependency.place, dependency_path, message)
            elif dependency_name not in services and dependency_name not in disabled and is_required:
                findings.refuse(
                    dependency.place,
                    dependency_path,
                    f"names the service {dependency_name!r}, which the file does not define",
                )
    _check_definitions(root, findings)
    _check_container_names(services, findings)
    _check_cycles(services, findings)


def _check_settings(service: Node, path: Path, findings: Findings) -> None:
    image = service.get("image")
    if (image is None or not image.value) and not any(key in service.value for key in ("build", "provider")):
        findings.refuse(service.place, path, "has neither an image nor a build section")
    mode = service.get("network_mode")
    networks = service.get("networks")
    if mode is not None and mode.value and networks is not None and networks.value:
        message = "cannot stand beside networks; remove one of them"
        findings.refuse(mode.place, (*path, "network_mode"), message)
    scale = service.get("scale")
    replicas = service.at("deploy", "replicas")
    if scale is not None and replicas is not None and scale.value != replicas.value:
        findings.refuse(scale.place, (*path, "scale"), "differs from deploy.replicas; remove one of them")
    name = service.get("container_name")
    count = scale or replicas
    if name is not None and name.value and count is not None and isinstance(count.value, int) and count.value > 1:
        message = f"cannot be the name of {count.value} containers; leave it out, or have one"
        findings.refuse(name.place, (*path, "container_name"), message)
    test = service.at("healthcheck", "test")
    if test is not None and test.value and test.value[0].value not in ("CMD", "CMD-SHELL", "NONE"):
        message = "must begin with CMD, CMD-SHELL or NONE, or be one text for the shell"
        findings.refuse(test.place, (*path, "healthcheck", "test"), message)


def _check_definitions(root: Node, findings: Findings) -> None:
    """Checks that external volumes have no settings, and that each config and secret has exactly one source."""
    for kind in ("volumes", "secrets", "configs"):
        for name, definition in root.entries(kind).items():
            external = definition.get("external")
            path = (kind, name)
            is_external = external is not None and external.value is True
            if path in findings.refused:
                continue
            if kind == "volumes":
                extra_keys = [
                    key for key in definition.value if key not in ("name", "external") and not key.startswith("x-")
                ]
                if is_external and extra_keys:
                    message = (
                        f"cannot stand beside external: true; {', '.join(extra_keys)} is up to whoever has the volume"
                    )
                    findings.refuse(definition.value[extra_keys[0]].place, (*path, extra_keys[0]), message)
                continue
            sources = [key for key in ("file", "environment", "content") if key in definition.value]
            if len(sources) > 1:
                message = f"has {' and '.join(sources)}; keep one of them"
                findings.refuse(definition.place, path, message)
            elif (
                not sources
                and not is_external
                and "driver" not in definition.value
                and not definition.at("x-fairway", "generate")
            ):
                findings.refuse(definition.place, path, "needs file, environment or content, or external: true")


def _check_container_names(services: Mapping[str, Node], findings: Findings) -> None:
    service_by_name: dict[str, str] = {}
    for name, service in services.items():
        container_name = service.get("container_name")
        if (
            container_name is not None
            and container_name.value
            and service_by_name.setdefault(str(container_name.value), name) != name
        ):
            message = f"{container_name.value!r} is the name of services.{service_by_name[container_name.value]} too"
            findings.refuse(container_name.place, ("services", name, "container_name"), message)


def _check_references(root: Node, service: Node, path: Path, findings: Findings) -> None:
    references: list[tuple[str, Node, Path]] = []  # (kind, referenced name, path of the reference)
    for name, entry in service.entries("networks").items():
        references.append(("networks", Node(name, entry.place), (*path, "networks", name)))
    for kind in ("volumes", "configs", "secrets"):
        mounts = service.get(kind)
        for index, entry in enumerate(mounts.value if mounts is not None else ()):
            source = entry.get("source")
            mount_type = entry.get("type")
            if (
                source is not None
                and source.value
                and (kind != "volumes" or mount_type is None or mount_type.value == "volume")
            ):
                references.append((kind, source, (*path, kind, index)))
    secrets = service.at("build", "secrets")
    for index, entry in enumerate(secrets.value if secrets is not None else ()):
        if (source := entry.get("source")) is not None:
            references.append(("secrets", source, (*path, "build", "secrets", index)))
    for kind, node, reference_path in references:
        if node.value not in root.entries(kind):
            message = f"names the {kind[:-1]} {node.value!r}, which the file does not define under {kind}"
            findings.refuse(node.place, reference_path, message)


def _check_cycles(services: Mapping[str, Node], findings: Findings) -> None:
    finished_services: set[str] = set()
    for start in services:
        current_path: dict[str, None] = {}  # used as an ordered set
        stack = [(start, False)]
        while stack:
            name, leaving = stack.pop()
            if leaving:
                del current_path[name]
                finished_services.add(name)
            elif name in current_path:
                names = list(current_path)
                cycle = [*names[names.index(name) :], name]
                dependency = services[cycle[-2]].entries("depends_on")[name]
                message = f"depends on itself: {' -> '.join(cycle)}"
                findings.refuse(dependency.place, ("services", cycle[-2], "depends_on", name), message)
            elif name in services and name not in finished_services:
                current_path[name] = None
                stack.append((name, True))
                stack.extend((dependency_name, False) for dependency_name in services[name].entries("depends_on"))


def used_parts(root: Node) -> Node:
    """Returns `root` without the networks, volumes, configs and secrets that no service uses.

    A deploy may turn a mount of a local path into a volume. A volume with such a name is kept if it has a backup
    schedule, because it is not known yet whether it will be mounted.
    """
    used_names: dict[str, set[str]] = {kind: set() for kind in ("networks", "volumes", "configs", "secrets")}
    for service in root.entries("services").values():
        used_names["networks"].update(service.entries("networks"))
        for kind in ("volumes", "configs", "secrets"):
            mounts = service.get(kind)
            if mounts is not None:
                for entry in mounts.value:
                    source = entry.get("source")
                    used_names[kind].add(str(source.value) if source is not None else "")
        secrets = service.at("build", "secrets")
        if secrets is not None:
            for entry in secrets.value:
                used_names["secrets"].add(str(entry.value["source"].value) if "source" in entry.value else "")
        if (variables := service.at("x-fairway", "secret_environment")) is not None:
            for text in _texts(variables):
                used_names["secrets"].update(PLACEHOLDER.findall(text) or [text.rpartition("=")[2]])  # also NAME=SECRET
        if (http := service.at("x-fairway", "http")) is not None:
            # Treat every string as a possible name of a config or secret. The spec package later reads the files of
            # only those that a route refers to.
            for kind in ("configs", "secrets"):
                used_names[kind].update(_texts(http))
            if http.get("from_gateway") is not None:  # the Gateway's listeners may refer to any secret
                used_names["secrets"].update(root.entries("secrets"))
    used_names["volumes"].update(filter(is_path_volume_name, _backup_nodes(root)))
    result = root.without(*used_names, "models")
    for kind, names in used_names.items():
        definitions = {name: entry for name, entry in root.entries(kind).items() if name in names}
        if definitions:
            result = result.with_entries({kind: Node(definitions, root.value[kind].place)})
    return result


def warn_of_unused_backups(root: Node, findings: Findings) -> None:
    """Warns about backups of volumes that no service mounts. `root` must include the services of all profiles."""
    used_volumes = used_parts(root).entries("volumes")
    for name, key in _backup_nodes(root).items():
        if name not in used_volumes:
            findings.warn(key.place, ("volumes", name, "x-fairway", "backup"), UNMOUNTED)


def _backup_nodes(root: Node) -> dict[str, Node]:
    """Returns the `x-fairway.backup` node of each volume that has one."""
    keys = {name: volume.at("x-fairway", "backup") for name, volume in root.entries("volumes").items()}
    return {name: key for name, key in keys.items() if key is not None}


def _texts(node: Node) -> Iterator[str]:
    if node.is_scalar:
        yield str(node.value)
        return
    for child in node.value.values() if node.is_mapping else node.value:
        yield from _texts(child)
