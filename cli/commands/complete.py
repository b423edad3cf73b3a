"""The names that a shell offers: what the scripts of `completion` ask for. Never a word about what fails."""

from __future__ import annotations

import argparse
import os
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress

from cli import contexts
from cli.commands.inspect import fetch
from cli.connection import Cluster, connect
from cli.failure import EXIT_OK, CommandFailed
from cli.printing.jobs import is_job
from proto import control_pb2, objects_pb2
from spec.stored import STORED, Stored

CALL_SECONDS_MAX = 3.0
_OF_TASKS = frozenset({"TASK", "SERVICE", "APP/SERVICE", "SERVICE=", "JOB", "APP"})


def complete(arguments: Sequence[str]) -> int:
    """Prints a name a line; `kinds` are those of cli/completion_facts.py with | between them."""
    parser = argparse.ArgumentParser(add_help=False, allow_abbrev=False)
    parser.add_argument("--context")
    parser.add_argument("--socket")
    parser.add_argument("--tenant")
    parser.add_argument("kinds")
    options = parser.parse_args(arguments)
    kinds, names = options.kinds.split("|"), set[str]()
    with suppress(CommandFailed):
        if "CONTEXT" in kinds:
            names.update(contexts.read(contexts.folder_of(os.environ)).known)
        if _OF_TASKS & set(kinds) or any(kind in _LISTS for kind in kinds):
            names.update(_names(connect(options, prompts=False, all_tenants="TENANT" in kinds), kinds))
    print("".join(f"{name}\n" for name in sorted(names)), end="")
    return EXIT_OK


def _names(cluster: Cluster, kinds: Sequence[str]) -> Iterable[str]:
    if _OF_TASKS & set(kinds):
        request = control_pb2.ListTasksRequest()
        yield from _of_tasks(cluster.ask("tasks").ListTasks(request, timeout=CALL_SECONDS_MAX), kinds)
    for kind in kinds:
        if kind in _LISTS:
            yield from _LISTS[kind](cluster)


def _of_tasks(listing: control_pb2.ListTasksReply, kinds: Sequence[str]) -> Iterable[str]:
    """APP/NAME, and NAME alone where no other app has one."""
    named = []
    if {"SERVICE", "SERVICE="} & set(kinds):
        named += [(each.app, each.meta.name) for each in listing.services]
    if "JOB" in kinds:
        named += [(each.app, each.meta.name) for each in listing.services if is_job(each)]
    if "TASK" in kinds:
        named += [(each.app, each.meta.name) for each in listing.tasks]
    if {"TASK", "SERVICE"} & set(kinds):
        named += [(each.app, each.spec.container_name) for each in listing.services if each.spec.container_name]
    apps: dict[str, set[str]] = {}
    end = "=" if "SERVICE=" in kinds else ""
    for app, name in named:
        apps.setdefault(name, set()).add(app)
        yield f"{app}/{name}{end}"
    yield from (f"{name}{end}" for name, having in apps.items() if len(having) == 1)
    if "APP/SERVICE" in kinds:
        yield from (f"{each.app}/{each.meta.name}" for each in listing.services)
    if "APP" in kinds:
        yield from (each.app for each in listing.services)


def _nodes(cluster: Cluster) -> Iterable[str]:
    request = control_pb2.ListNodesRequest()
    reply = cluster.ask("nodes").ListNodes(request, timeout=CALL_SECONDS_MAX)
    return (view.node.meta.name for view in reply.nodes)


def _tenants(cluster: Cluster) -> Iterable[str]:
    reply = cluster.ask("tenants").ListQuotas(control_pb2.ListQuotasRequest(), timeout=CALL_SECONDS_MAX)
    return (view.tenant for view in reply.quotas)


def _images(cluster: Cluster) -> Iterable[str]:
    request = control_pb2.ListImagesRequest()
    reply = cluster.ask("images").ListImages(request, timeout=CALL_SECONDS_MAX)
    return (image.meta.name.removeprefix("docker.io/library/") for image in reply.images)


def _files(kind: objects_pb2.FileKind.ValueType) -> Callable[[Cluster], Iterable[str]]:
    def names(cluster: Cluster) -> Iterable[str]:
        request = control_pb2.ListFilesRequest(kind=kind)
        reply = cluster.ask("files").ListFiles(request, timeout=CALL_SECONDS_MAX)
        return (view.file.meta.name for view in reply.files)

    return names


def _stored(row: Stored) -> Callable[[Cluster], Iterable[str]]:
    """NAME, or APP/NAME where one belongs to an app."""

    def names(cluster: Cluster) -> Iterable[str]:
        found = getattr(fetch(cluster, row.word, ""), row.plural)
        return (f"{getattr(each, 'app', '')}/{each.meta.name}".removeprefix("/") for each in found)

    return names


_LISTS: Mapping[str, Callable[[Cluster], Iterable[str]]] = {
    **{each.noun.upper(): _stored(each) for each in STORED if each.noun.upper() not in _OF_TASKS},
    "HOST": _nodes,
    "TENANT": _tenants,
    "IMAGE": _images,
    "SECRET": _files(objects_pb2.FILE_KIND_SECRET),
    "CONFIG": _files(objects_pb2.FILE_KIND_CONFIG),
}
