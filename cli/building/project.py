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
from cli.git import commit_of
from cli.outside_files import report_outside_reads
from connection.cluster import Cluster
from connection.failure import CommandFailed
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
    by_deploy: bool = False  # the build is part of a deploy, rather than of `fairway build`
    for_preview: bool = False  # the app is a preview, which is removed when it expires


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
    """Returns a function that raises an OSError for a path that the service's build may not read."""
    path = ("services", service, "build")
    # The "boundary" limits which local files a Compose file may read, and records reads outside the project. Use a
    # copy of it, because only a real build should report those reads.
    boundary = model.findings.boundary.quiet()

    def check(file_path: Path) -> None:
        boundary.check(file_path, model.findings.key(model.place(path), path), filtered=True)

    return check


def build(
    model: Model,
    builder: Builder,
    services: Iterable[str],
    cluster: Cluster,
    stream: TextIO,
    flags: BuildFlags,
    app: str = "",
) -> dict[str, str]:
    """Builds the services' images, dependencies first, and loads them into the cluster.

    Returns the digests by image name. Raises CommandFailed.
    """
    build_sections = sections(model)
    names = {name: image_of(model, name, app) for name in model.data["services"]}
    references = BuildReferences(_secrets(model), names)
    build_order = list(dict.fromkeys(_dependency_order(build_sections, services)))
    architectures = _architectures(cluster) if build_order else frozenset()
    specs: dict[str, images.BuildSpec] = {}
    fingerprints: dict[str, str] = {}  # hashes of the build options, including those from the command line
    problems: list[tuple[tuple[str, ...], str]] = []
    for name in build_order:
        section = dict(build_sections[name])
        section["no_cache"] = section.get("no_cache") or flags.no_cache
        section["pull"] = section.get("pull") or flags.pull
        section["args"] = {**(section.get("args") or {}), **_arguments(flags.arguments)}
        path = ("services", name, "build")
        context = str(section.get("context", "."))
        if not is_remote(context) and not Path(context).is_dir():
            problems.append(((*path, "context"), f"there is no folder {context}"))
        try:
            options = options_of(builder, section, references)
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
        specs[name] = images.BuildSpec(
            names[name],
            context,
            options,
            section.get("dockerfile_inline") or "",
            section.get("tags") or (),
            _variables(model, references.secrets),
        )
    try:
        model.refuse(problems)
    except ComposeRefused as refusal:
        raise CommandFailed("", str(refusal)) from refusal
    report_outside_reads(cluster, f"build {app or model.name}", model.findings.boundary)
    finished_specs: list[images.BuildSpec] = []
    digests: dict[str, str] = {}
    for name, spec in specs.items():
        if spec not in finished_specs:  # several services may have identical builds
            print(f"Building {spec.image} with {builder.kind.value}", file=stream)
            build_info = describe_build(model, name, app or model.name)
            build_info.by_deploy = flags.by_deploy
            build_info.for_preview = flags.for_preview
            build_info.options = fingerprints[name]
            reference = images.build(builder, spec, stream)
            digests[spec.image] = images.load(builder, spec, reference, build_info, cluster, stream)
            finished_specs.append(spec)
    return digests


def _dependency_order(
    build_sections: Mapping[str, Mapping[str, Any]], services: Iterable[str], ancestors: Collection[str] = ()
) -> Iterator[str]:
    """Yields each service after the services that its build depends on."""
    for name in services:
        if name in build_sections and name not in ancestors:
            yield from _dependency_order(build_sections, needed_services(build_sections[name]), {*ancestors, name})
            yield name


def _arguments(assignments: Sequence[str]) -> dict[str, str | None]:
    pairs = (text.partition("=") for text in assignments)
    return {name: value if equals else None for name, equals, value in pairs}


def _secrets(model: Model) -> dict[str, tuple[str, str]]:
    """Returns the file or environment variable of each secret that a build can use."""
    sources = {}
    for name, secret in (model.data.get("secrets") or {}).items():
        if secret.get("file"):
            sources[name] = ("src", str(secret["file"]))
        elif secret.get("environment"):
            sources[name] = ("env", str(secret["environment"]))
    return sources


def _variables(model: Model, secrets: Mapping[str, tuple[str, str]]) -> dict[str, str]:
    """Returns the environment variables that pass secret values to the builder."""
    values = {
        variable: model.values.get(("secrets", name)) for name, (kind, variable) in secrets.items() if kind == "env"
    }
    return {variable: value for variable, value in values.items() if value is not None}


def _architectures(cluster: Cluster) -> frozenset[str]:
    """Returns the CPU architectures of the cluster's hosts."""
    reply = cluster.read("look at the hosts").ListNodes(control_pb2.ListNodesRequest())
    return frozenset(view.node.description.architecture for view in reply.nodes) - {""}


def platform_options(
    service: Mapping[str, Any], section: Mapping[str, Any], architectures: Collection[str]
) -> list[str]:
    """Returns the --platform option that the hosts need, if any.

    The cluster stores an image for only one platform. Raises NotSupported.
    """
    allowed_platforms = [str(name) for name in section.get("platforms") or ()]
    target_platform = str(service.get("platform") or "")
    if not target_platform and allowed_platforms:
        target_platform = next(
            (name for name in allowed_platforms if name.split("/")[1:2] and name.split("/")[1] in architectures), ""
        )
        if not target_platform:
            host_architectures = ", ".join(sorted(architectures))
            raise NotSupported(
                "platforms",
                f"no host is one of {', '.join(allowed_platforms)}; the hosts are linux/{host_architectures}",
            )
    local_architecture = ARCHITECTURES.get(platform.machine(), platform.machine())
    if not target_platform and architectures and local_architecture not in architectures:
        target_platform = f"linux/{min(architectures)}"
    return ["--platform", target_platform] if target_platform else []
