"""Builds what the services of a Compose project say how to build."""

from __future__ import annotations

import enum
import os
import platform
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, TextIO

from cli import pulling
from cli.boundary import Forbidden
from cli.building import builders, images
from cli.building.builders import Builder
from cli.building.options import NotSupported, Surroundings, is_remote, local_paths, needed_services, options_of
from cli.compose.model import Model
from cli.compose.problems import ComposeRefused
from cli.connection import Cluster
from cli.failure import CommandFailed
from cli.outside_files import report_crossings
from cli.printing import output
from proto import control_pb2

ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64", "armv7l": "arm"}


class When(enum.Enum):
    """What a deploy builds."""

    MISSING = "missing"  # what the cluster lacks
    ALWAYS = "always"
    NEVER = "never"


@dataclass(frozen=True)
class Wishes:
    """What a person says beside the files."""

    builder: str = ""
    no_cache: bool = False
    pull: bool = False  # newer versions of the images that are built upon
    arguments: Sequence[str] = ()  # NAME=VALUE; NAME alone takes the environment's


def sections(model: Model) -> dict[str, Mapping[str, Any]]:
    """Service -> its `build` section."""
    return {name: service["build"] for name, service in model.data["services"].items() if service.get("build")}


def image_of(model: Model, service: str, app: str = "") -> str:
    """The name of the image that is built for a service, as Compose makes it."""
    return str(model.data["services"][service].get("image") or f"{app or model.name}-{service}")


def build_missing(
    model: Model,
    app: control_pb2.AppSpec,
    cluster: Cluster,
    stream: TextIO,
    when: When = When.MISSING,
    wishes: Wishes | None = None,
) -> frozenset[str]:
    """Before a deploy: builds images and loads them into the cluster. An `image` beside `build` comes from its registry
    where that has it, and where nothing can be built. Returns the images that no registry is to be asked for.

    Raises CommandFailed where an image can come from nowhere, or the builder does not know what a section asks for."""
    found = [name for name in sections(model) if name in app.services]
    if not found:
        return frozenset()
    names = {name: image_of(model, name, app.name) for name in found}
    own = {name for name in found if not model.data["services"][name].get("image")}
    built = frozenset(names[name] for name in own)
    if when is When.NEVER:
        for image in sorted(built):
            if images.inspected(cluster, image, app.name) is None:
                output.warn(f"image {image} is not in the cluster: build it with `fairway build`")
        return built
    forced = [name for name in found if when is When.ALWAYS or _says_build(model, name)]
    missing = [
        name for name in found if name not in forced and images.inspected(cluster, names[name], app.name) is None
    ]
    if not forced and not missing:
        return built
    operation, wishes = f"deploy {app.name}", wishes or Wishes()
    if builder := builders.find(operation, os.environ, wishes.builder):
        forced += [name for name in missing if name in own or not _pulled(cluster, names[name], stream)]
        return built | build(model, builder, forced, cluster, stream, wishes, app.name)
    if lacking := forced if when is When.ALWAYS else [name for name in (*forced, *missing) if name in own]:
        what = f"{', '.join(lacking)} must be built, and there is no builder here"
        raise CommandFailed(operation, f"{what}: {builders.INSTALL}, or load the image with `fairway image load`")
    return built


def images_to_build(model: Model, app: control_pb2.AppSpec, cluster: Cluster) -> list[str]:
    """What `build_missing` would build by default, unless a registry has it."""
    names = {name: image_of(model, name, app.name) for name in sections(model) if name in app.services}
    return [
        image
        for name, image in names.items()
        if _says_build(model, name) or images.inspected(cluster, image, app.name) is None
    ]


def _says_build(model: Model, service: str) -> bool:
    return str(model.data["services"][service].get("pull_policy")) == "build"


def _pulled(cluster: Cluster, image: str, stream: TextIO) -> bool:
    """Whether a registry has it, which Compose asks before it builds."""
    try:
        reply = pulling.pull(cluster, image, False, stream)
    except CommandFailed:
        print(f"No registry gives {image}: building it", file=stream)
        return False
    print(pulling.pulled_words(reply), file=stream)
    return True


def build(
    model: Model,
    builder: Builder,
    services: Iterable[str],
    cluster: Cluster,
    stream: TextIO,
    wishes: Wishes,
    app: str = "",
) -> frozenset[str]:
    """Builds the images of services, and first those that they are built upon, and loads them into the cluster. Returns
    their names. Raises CommandFailed."""
    found = sections(model)
    names = {name: image_of(model, name, app) for name in model.data["services"]}
    around = Surroundings(_secrets(model), names)
    ordered = list(dict.fromkeys(_ordered(found, services)))
    hosts = _architectures(cluster) if ordered else frozenset()
    orders: dict[str, images.Order] = {}
    problems: list[tuple[tuple[str, ...], str]] = []
    for name in ordered:
        section = dict(found[name])
        section["no_cache"] = section.get("no_cache") or wishes.no_cache
        section["pull"] = section.get("pull") or wishes.pull
        section["args"] = {**(section.get("args") or {}), **_arguments(wishes.arguments)}
        path = ("services", name, "build")
        context = str(section.get("context", "."))
        if not is_remote(context) and not Path(context).is_dir():
            problems.append(((*path, "context"), f"there is no folder {context}"))
        try:
            options = options_of(builder, section, around)
            options += platform_options(model.data["services"][name], section, hosts)
        except NotSupported as error:
            problems.append(((*path, error.key), str(error)))
            continue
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
            _variables(model, around.secrets),
        )
    try:
        model.refuse(problems)
    except ComposeRefused as refused:
        raise CommandFailed("", str(refused)) from refused
    report_crossings(cluster, f"build {app or model.name}", model.findings.boundary)
    done: list[images.Order] = []
    for order in orders.values():
        if order not in done:  # several services may be built alike
            print(f"Building {order.image} with {builder.kind.value}", file=stream)
            images.load(builder, order, images.build(builder, order, stream), cluster, stream)
            done.append(order)
    return frozenset(order.image for order in done)


def _ordered(
    found: Mapping[str, Mapping[str, Any]], services: Iterable[str], above: Collection[str] = ()
) -> Iterator[str]:
    """Each after those that it is built upon."""
    for name in services:
        if name in found and name not in above:
            yield from _ordered(found, needed_services(found[name]), {*above, name})
            yield name


def _arguments(given: Sequence[str]) -> dict[str, str | None]:
    pairs = (text.partition("=") for text in given)
    return {name: value if equals else None for name, equals, value in pairs}


def _secrets(model: Model) -> dict[str, tuple[str, str]]:
    """Those of the file that a build may have: its file, or the variable that it is in."""
    found = {}
    for name, secret in (model.data.get("secrets") or {}).items():
        if secret.get("file"):
            found[name] = ("src", str(secret["file"]))
        elif secret.get("environment"):
            found[name] = ("env", str(secret["environment"]))
    return found


def _variables(model: Model, secrets: Mapping[str, tuple[str, str]]) -> dict[str, str]:
    """What the files' own variables say of secrets, for the environment of the builder."""
    found = {place: model.values.get(("secrets", name)) for name, (kind, place) in secrets.items() if kind == "env"}
    return {place: value for place, value in found.items() if value is not None}


def _architectures(cluster: Cluster) -> frozenset[str]:
    """Of the hosts that are part of the cluster."""
    reply = cluster.read("look at the hosts").ListNodes(control_pb2.ListNodesRequest())
    return frozenset(view.node.description.architecture for view in reply.nodes) - {""}


def platform_options(service: Mapping[str, Any], section: Mapping[str, Any], hosts: Collection[str]) -> list[str]:
    """The one platform that the hosts need; the cluster holds an image for one. Raises NotSupported."""
    possible = [str(each) for each in section.get("platforms") or ()]
    wanted = str(service.get("platform") or "")
    if not wanted and possible:
        wanted = next((each for each in possible if each.split("/")[1:2] and each.split("/")[1] in hosts), "")
        if not wanted:
            have = ", ".join(sorted(hosts))
            raise NotSupported("platforms", f"no host is one of {', '.join(possible)}; the hosts are linux/{have}")
    here = ARCHITECTURES.get(platform.machine(), platform.machine())
    if not wanted and hosts and here not in hosts:
        wanted = f"linux/{min(hosts)}"
    return ["--platform", wanted] if wanted else []
