"""Builds the images of a Compose project's services."""

from __future__ import annotations

import platform
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, TextIO

from cli.boundary import Forbidden
from cli.building import images
from cli.building.builders import Builder
from cli.building.layer_cache import cache_options
from cli.building.options import BuildReferences, NotSupported, is_remote, local_paths, needed_services, options_of
from cli.building.sources import dockerfile_of, fingerprint, options_fingerprint
from cli.compose.model import Model
from cli.compose.problems import ComposeRefused
from cli.connection import Cluster
from cli.failure import CommandFailed
from cli.git import commit_of
from cli.outside_files import report_outside_reads
from proto import control_pb2
from proto.objects_pb2 import ImageBuild
from proto.releases_pb2 import GitCommit

ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64", "armv7l": "arm"}


@dataclass(frozen=True)
class BuildFlags:
    """Holds the build options that come from the command line."""

    builder: str = ""
    no_cache: bool = False
    pull: bool = False  # pull newer versions of the base images
    arguments: Sequence[str] = ()  # NAME=VALUE; a bare NAME takes its value from the environment
    by_deploy: bool = False
    for_preview: bool = False


def sections(model: Model) -> dict[str, Mapping[str, Any]]:
    """Returns the `build` sections by service name."""
    return {name: service["build"] for name, service in model.data["services"].items() if service.get("build")}


def image_of(model: Model, service: str, app: str = "") -> str:
    """Returns the name of the image built for a service, following Compose's naming."""
    return str(model.data["services"][service].get("image") or f"{app or model.name}-{service}")


def describe_build(model: Model, service: str, app: str) -> ImageBuild:
    """Returns the description of the local sources that the cluster stores with an image."""
    check = _read_check(model, service)
    commit = commit_of(Path(model.folder)) or GitCommit()
    sources = fingerprint(sections(model), service, check, [Path(file.name) for file in model.files])
    options = options_fingerprint(sections(model)[service])
    return ImageBuild(app=app, sources=sources, options=options, commit="" if commit.modified else commit.id)


def _read_check(model: Model, service: str) -> Callable[[Path], None]:
    path = ("services", service, "build")
    boundary = model.findings.boundary.quiet()  # only a build reports what it reads outside the project

    def check(read: Path) -> None:
        boundary.check(read, model.findings.key(model.place(path), path), filtered=True)

    return check


def build(
    model: Model,
    builder: Builder,
    services: Iterable[str],
    cluster: Cluster,
    stream: TextIO,
    wishes: BuildFlags,
    app: str = "",
) -> dict[str, str]:
    """Builds the services' images, dependencies first, and loads them into the cluster.

    Returns the digests by image name. Raises CommandFailed.
    """
    build_sections = sections(model)
    names = {name: image_of(model, name, app) for name in model.data["services"]}
    surroundings = BuildReferences(_secrets(model), names)
    ordered = list(dict.fromkeys(_dependency_order(build_sections, services)))
    architectures = _architectures(cluster) if ordered else frozenset()
    orders: dict[str, images.Order] = {}
    fingerprints: dict[str, str] = {}  # of the build options, including those from the command line
    problems: list[tuple[tuple[str, ...], str]] = []
    for name in ordered:
        section = dict(build_sections[name])
        section["no_cache"] = section.get("no_cache") or wishes.no_cache
        section["pull"] = section.get("pull") or wishes.pull
        section["args"] = {**(section.get("args") or {}), **_arguments(wishes.arguments)}
        path = ("services", name, "build")
        context = str(section.get("context", "."))
        if not is_remote(context) and not Path(context).is_dir():
            problems.append(((*path, "context"), f"there is no folder {context}"))
        try:
            options = options_of(builder, section, surroundings)
            options += platform_options(model.data["services"][name], section, architectures)
        except NotSupported as error:
            problems.append(((*path, error.key), str(error)))
            continue
        fingerprints[name] = options_fingerprint(section)
        if not builder.is_docker:
            dockerfile = dockerfile_of(section, _read_check(model, name))
            options += cache_options(dockerfile, bool(section["args"]), fingerprints[name])
        for file in local_paths(context, options):
            try:
                model.findings.boundary.check(file, model.findings.key(model.place(path), path), filtered=True)
            except Forbidden as error:
                problems.append((path, f"{file} cannot be read: {error.strerror}"))
        orders[name] = images.Order(
            names[name],
            context,
            options,
            section.get("dockerfile_inline") or "",
            section.get("tags") or (),
            _variables(model, surroundings.secrets),
        )
    try:
        model.refuse(problems)
    except ComposeRefused as refused:
        raise CommandFailed("", str(refused)) from refused
    report_outside_reads(cluster, f"build {app or model.name}", model.findings.boundary)
    done: list[images.Order] = []
    digests: dict[str, str] = {}
    for name, order in orders.items():
        if order not in done:  # several services may have identical builds
            print(f"Building {order.image} with {builder.kind.value}", file=stream)
            described = describe_build(model, name, app or model.name)
            described.by_deploy = wishes.by_deploy
            described.for_preview = wishes.for_preview
            described.options = fingerprints[name]
            built = images.build(builder, order, stream)
            digests[order.image] = images.load(builder, order, built, described, cluster, stream)
            done.append(order)
    return digests


def _dependency_order(
    found: Mapping[str, Mapping[str, Any]], services: Iterable[str], above: Collection[str] = ()
) -> Iterator[str]:
    """Yields each service after the services that its build depends on."""
    for name in services:
        if name in found and name not in above:
            yield from _dependency_order(found, needed_services(found[name]), {*above, name})
            yield name


def _arguments(given: Sequence[str]) -> dict[str, str | None]:
    pairs = (text.partition("=") for text in given)
    return {name: value if equals else None for name, equals, value in pairs}


def _secrets(model: Model) -> dict[str, tuple[str, str]]:
    """Returns the file or environment variable of each secret that a build can use."""
    found = {}
    for name, secret in (model.data.get("secrets") or {}).items():
        if secret.get("file"):
            found[name] = ("src", str(secret["file"]))
        elif secret.get("environment"):
            found[name] = ("env", str(secret["environment"]))
    return found


def _variables(model: Model, secrets: Mapping[str, tuple[str, str]]) -> dict[str, str]:
    """Returns the environment variables that pass secret values to the builder."""
    found = {place: model.values.get(("secrets", name)) for name, (kind, place) in secrets.items() if kind == "env"}
    return {place: value for place, value in found.items() if value is not None}


def _architectures(cluster: Cluster) -> frozenset[str]:
    """Returns the CPU architectures of the cluster's hosts."""
    reply = cluster.read("look at the hosts").ListNodes(control_pb2.ListNodesRequest())
    return frozenset(view.node.description.architecture for view in reply.nodes) - {""}


def platform_options(service: Mapping[str, Any], section: Mapping[str, Any], hosts: Collection[str]) -> list[str]:
    """Returns the --platform option that the hosts need, if any.

    The cluster stores an image for only one platform. Raises NotSupported.
    """
    possible = [str(name) for name in section.get("platforms") or ()]
    wanted = str(service.get("platform") or "")
    if not wanted and possible:
        wanted = next((name for name in possible if name.split("/")[1:2] and name.split("/")[1] in hosts), "")
        if not wanted:
            have = ", ".join(sorted(hosts))
            raise NotSupported("platforms", f"no host is one of {', '.join(possible)}; the hosts are linux/{have}")
    local_architecture = ARCHITECTURES.get(platform.machine(), platform.machine())
    if not wanted and hosts and local_architecture not in hosts:
        wanted = f"linux/{min(hosts)}"
    return ["--platform", wanted] if wanted else []
