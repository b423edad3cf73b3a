"""Adds what a Compose project leaves implicit: default networks, names, dependencies and values from env files.

A `Node` is a YAML value, and its `place` is its file and line. `findings` collects the errors (`refuse`) and warnings.
"""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path as FilePath

from cli.compose import env_file
from cli.compose.findings import Findings
from cli.compose.shapes import node_of
from cli.compose.tree import Node, Path, Place, text_node

_SERVICE_PREFIX = "service:"
_CONTAINER_PREFIX = "container:"
_NAMESPACES = ("network_mode", "ipc", "pid", "uts", "cgroup")


def with_defaults(root: Node, name: str, findings: Findings) -> Node:
    """Fills in the defaults of the project `name`, for the services of all profiles."""
    services = {key: _service_with_defaults(service, findings) for key, service in root.entries("services").items()}
    networks = root.entries("networks")
    for service in services.values():
        default_network = service.entries("networks").get("default")
        if default_network is not None and "default" not in networks:
            networks = {**networks, "default": Node(None, default_network.place)}
    place = root.value["services"].place if "services" in root.value else root.place
    result = root.with_entries({"name": text_node(name, _place(root, "name")), "services": Node(services, place)})
    if networks:
        result = result.with_entries({"networks": Node(networks, _place(root, "networks"))})
    for kind in ("networks", "volumes", "configs", "secrets"):
        if kind in result.value:
            definitions = {
                key: _with_default_name(definition, key, name) for key, definition in result.entries(kind).items()
            }
            result = result.with_entries({kind: Node(definitions, result.value[kind].place)})
    return result


def _place(root: Node, key: str) -> Place:
    return root.value[key].place if key in root.value else root.place


def _with_default_name(definition: Node, key: str, project: str) -> Node:
    definition = Node({}, definition.place) if definition.value is None else definition
    if "name" in definition.value:
        return definition
    external = definition.get("external")
    is_external = external is not None and external.value is True
    return definition.with_entries({"name": text_node(key if is_external else f"{project}_{key}", definition.place)})


def _service_with_defaults(service: Node, findings: Findings) -> Node:
    if service.value is None:
        service = Node({}, service.place)
    defaults: dict[str, Node] = {}
    if not any(key in service.value for key in ("provider", "network_mode")) and not service.entries("networks"):
        defaults["networks"] = Node({"default": Node(None, service.place)}, service.place)
    policy = service.get("pull_policy")
    if policy is not None and policy.value == "if_not_present":
        defaults["pull_policy"] = text_node("missing", policy.place)
    build = service.get("build")
    if build is not None and "dockerfile" not in build.value and "dockerfile_inline" not in build.value:
        defaults["build"] = build.with_entries({"dockerfile": text_node("Dockerfile", build.place)})
    scale = service.get("scale")
    deploy = service.get("deploy")
    if scale is not None and deploy is not None and "replicas" not in deploy.value:
        defaults["deploy"] = deploy.with_entries({"replicas": scale})
    secrets = service.get("secrets")
    if secrets is not None:
        defaults["secrets"] = Node([_secret_with_target(secret) for secret in secrets.value], secrets.place)
    implied_dependencies = {name: findings.counted(node) for name, node in _implied_dependencies(service).items()}
    if implied_dependencies:
        declared_dependencies = service.entries("depends_on")
        place = service.value["depends_on"].place if declared_dependencies else service.place
        defaults["depends_on"] = Node({**implied_dependencies, **declared_dependencies}, place)
    return service.with_entries(defaults)


def _secret_with_target(secret: Node) -> Node:
    source = secret.get("source")
    if source is None or "target" in secret.value:
        return secret
    return secret.with_entries({"target": text_node(f"/run/secrets/{source.value}", source.place)})


def _implied_dependencies(service: Node) -> dict[str, Node]:
    """Returns the dependencies implied by `links`, `volumes_from` and shared namespaces."""
    dependencies: dict[str, Node] = {}

    def add_dependency(name: str, place: Place, *, restart: bool) -> None:
        dependencies.setdefault(
            name, node_of({"condition": "service_started", "restart": restart, "required": True}, place)
        )

    links = service.get("links")
    volumes = service.get("volumes_from")
    if links is not None:
        for entry in links.value:
            add_dependency(str(entry.value).partition(":")[0], entry.place, restart=True)
    for key in _NAMESPACES:
        namespace = service.get(key)
        if namespace is not None and str(namespace.value).startswith(_SERVICE_PREFIX):
            add_dependency(str(namespace.value).removeprefix(_SERVICE_PREFIX), namespace.place, restart=True)
    if volumes is not None:
        for entry in volumes.value:
            if not str(entry.value).startswith(_CONTAINER_PREFIX):
                add_dependency(str(entry.value).partition(":")[0], entry.place, restart=False)
    return dependencies


def resolve_environment(service: Node, name: str, variables: Mapping[str, str], findings: Findings) -> Node:
    """Merges a service's env and label files into `environment` and `labels`, and resolves its build arguments."""
    path: Path = ("services", name)
    entries: dict[str, Node] = {}
    build = service.get("build")
    arguments = build.get("args") if build is not None else None
    if build is not None and arguments is not None:
        entries = {
            key: argument if argument.value is not None else text_node(variables[key], argument.place)
            for key, argument in arguments.value.items()
            if argument.value is not None or key in variables
        }
        service = service.with_entries({"build": build.with_entries({"args": Node(entries, arguments.place)})})
    files = service.get("env_file")
    if files is not None:
        declared_entries = service.entries("environment")
        declared_values = {key: str(node.value) for key, node in declared_entries.items() if node.value is not None}
        entries = {}
        for index, file in enumerate(files.value):
            defaults = {key: str(node.value) for key, node in entries.items()}
            entries |= _read_env_file(
                file, (*path, "env_file", index), {**declared_values, **variables}, defaults, findings
            )
        service = _with_pairs(service, "environment", {**entries, **declared_entries}, files.place)
    files = service.get("label_file")
    if files is not None:
        entries = {}
        for index, file in enumerate(files.value):
            # In interpolation, the values from earlier label files take precedence, unlike those from env files.
            overrides = {key: str(node.value) for key, node in entries.items()}
            entry = Node({"path": file}, file.place)
            entries |= _read_env_file(entry, (*path, "label_file", index), overrides, {}, findings)
        service = _with_pairs(service, "labels", {**entries, **service.entries("labels")}, files.place)
    return service.without("env_file", "label_file")


def _with_pairs(service: Node, key: str, pairs: dict[str, Node], place: Place) -> Node:
    existing = service.get(key)
    return service.with_entries({key: Node(pairs, existing.place if existing is not None else place)})


def _read_env_file(
    entry: Node, path: Path, overrides: Mapping[str, str], defaults: Mapping[str, str], findings: Findings
) -> dict[str, Node]:
    path_node = entry.value.get("path")
    required = entry.get("required")
    format_node = entry.get("format")
    if path_node is None:
        findings.refuse(entry.place, path, "has no path")
        return {}
    name = str(path_node.path_text if path_node.path_text is not None else path_node.value)

    def on_unset(variable: str, line: int) -> None:
        findings.warn_of_unset(variable, Place(name, line))

    is_raw = format_node is not None and format_node.value == "raw"
    if format_node is not None and format_node.value not in ("", "raw"):
        findings.refuse(format_node.place, path, f"has the format {format_node.value!r}; there is raw, or leave it out")
    if not findings.may_read(path_node.value, path_node.place, path):
        return {}
    try:
        entries = env_file.read(FilePath(path_node.value), overrides, defaults, on_unset, raw=is_raw)
    except FileNotFoundError:
        if required is None or required.value:
            findings.refuse(path_node.place, path, f"names the file {path_node.value}, which does not exist")
        return {}
    except OSError as error:
        findings.refuse(
            path_node.place, path, f"names the file {path_node.value}, which cannot be read: {error.strerror}"
        )
        return {}
    except env_file.EnvFileError as error:
        findings.refuse(Place(name, error.line), (), str(error))
        return {}
    findings.env_files.append(name)
    findings.count(env_file.size_of(entries), path_node.place)
    return {key: text_node(variable.value, Place(name, variable.line)) for key, variable in entries.items()}
