"""Adds what a project leaves implicit: default networks, names, dependencies and values from env files."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path as FilePath

from cli.compose import env_file
from cli.compose.findings import Findings
from cli.compose.shapes import node_of
from cli.compose.tree import Node, Path, Place, text_node

_SERVICE = "service:"
_CONTAINER = "container:"
_NAMESPACES = ("network_mode", "ipc", "pid", "uts", "cgroup")


def with_defaults(root: Node, name: str) -> Node:
    """Fills in the defaults of the project `name`, for the services of all profiles."""
    services = {key: _service(service) for key, service in root.entries("services").items()}
    networks = root.entries("networks")
    for service in services.values():
        used = service.entries("networks").get("default")
        if used is not None and "default" not in networks:
            networks = {**networks, "default": Node(None, used.place)}
    place = root.value["services"].place if "services" in root.value else root.place
    found = root.with_entries({"name": text_node(name, _place(root, "name")), "services": Node(services, place)})
    if networks:
        found = found.with_entries({"networks": Node(networks, _place(root, "networks"))})
    for kind in ("networks", "volumes", "configs", "secrets"):
        if kind in found.value:
            parts = {key: _with_default_name(part, key, name) for key, part in found.entries(kind).items()}
            found = found.with_entries({kind: Node(parts, found.value[kind].place)})
    return found


def _place(root: Node, key: str) -> Place:
    return root.value[key].place if key in root.value else root.place


def _with_default_name(part: Node, key: str, project: str) -> Node:
    part = Node({}, part.place) if part.value is None else part
    if "name" in part.value:
        return part
    external = part.get("external")
    is_external = external is not None and external.value is True
    return part.with_entries({"name": text_node(key if is_external else f"{project}_{key}", part.place)})


def _service(service: Node) -> Node:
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
        defaults["secrets"] = Node([_secret(secret) for secret in secrets.value], secrets.place)
    needed = _implied_dependencies(service)
    if needed:
        known = service.entries("depends_on")
        place = service.value["depends_on"].place if known else service.place
        defaults["depends_on"] = Node({**needed, **known}, place)
    return service.with_entries(defaults)


def _secret(secret: Node) -> Node:
    source = secret.get("source")
    if source is None or "target" in secret.value:
        return secret
    return secret.with_entries({"target": text_node(f"/run/secrets/{source.value}", source.place)})


def _implied_dependencies(service: Node) -> dict[str, Node]:
    """Returns the dependencies implied by `links`, `volumes_from` and shared namespaces."""
    found: dict[str, Node] = {}

    def need(name: str, place: Place, *, restart: bool) -> None:
        found.setdefault(name, node_of({"condition": "service_started", "restart": restart, "required": True}, place))

    links = service.get("links")
    volumes = service.get("volumes_from")
    if links is not None:
        for entry in links.value:
            need(str(entry.value).partition(":")[0], entry.place, restart=True)
    for key in _NAMESPACES:
        shared = service.get(key)
        if shared is not None and str(shared.value).startswith(_SERVICE):
            need(str(shared.value).removeprefix(_SERVICE), shared.place, restart=True)
    if volumes is not None:
        for entry in volumes.value:
            if not str(entry.value).startswith(_CONTAINER):
                need(str(entry.value).partition(":")[0], entry.place, restart=False)
    return found


def resolve_environment(service: Node, name: str, variables: Mapping[str, str], findings: Findings) -> Node:
    """Merges a service's env and label files into `environment` and `labels`, and resolves its build arguments."""
    path: Path = ("services", name)
    found: dict[str, Node] = {}
    build = service.get("build")
    arguments = build.get("args") if build is not None else None
    if build is not None and arguments is not None:
        found = {
            key: argument if argument.value is not None else text_node(variables[key], argument.place)
            for key, argument in arguments.value.items()
            if argument.value is not None or key in variables
        }
        service = service.with_entries({"build": build.with_entries({"args": Node(found, arguments.place)})})
    files = service.get("env_file")
    if files is not None:
        own = service.entries("environment")
        known = {key: str(node.value) for key, node in own.items() if node.value is not None}
        found = {}
        for index, file in enumerate(files.value):
            below = {key: str(node.value) for key, node in found.items()}
            found |= _file(file, (*path, "env_file", index), {**known, **variables}, below, findings)
        service = _with_pairs(service, "environment", {**found, **own}, files.place)
    files = service.get("label_file")
    if files is not None:
        found = {}
        for index, file in enumerate(files.value):
            above = {key: str(node.value) for key, node in found.items()}  # earlier files win, unlike in env files
            entry = Node({"path": file}, file.place)
            found |= _file(entry, (*path, "label_file", index), above, {}, findings)
        service = _with_pairs(service, "labels", {**found, **service.entries("labels")}, files.place)
    return service.without("env_file", "label_file")


def _with_pairs(service: Node, key: str, pairs: dict[str, Node], place: Place) -> Node:
    known = service.get(key)
    return service.with_entries({key: Node(pairs, known.place if known is not None else place)})


def _file(
    entry: Node, path: Path, above: Mapping[str, str], below: Mapping[str, str], findings: Findings
) -> dict[str, Node]:
    path_node = entry.value.get("path")
    required = entry.get("required")
    form = entry.get("format")
    if path_node is None:
        findings.refuse(entry.place, path, "has no path")
        return {}
    name = str(path_node.path_text if path_node.path_text is not None else path_node.value)

    def unset(variable: str, line: int) -> None:
        findings.warn_of_unset(variable, Place(name, line))

    is_raw = form is not None and form.value == "raw"
    if form is not None and form.value not in ("", "raw"):
        findings.refuse(form.place, path, f"has the format {form.value!r}; there is raw, or leave it out")
    if not findings.may_read(path_node.value, path_node.place, path):
        return {}
    try:
        found = env_file.read(FilePath(path_node.value), above, below, unset, raw=is_raw)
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
    findings.count(env_file.size_of(found), path_node.place)
    return {key: text_node(variable.value, Place(name, variable.line)) for key, variable in found.items()}
