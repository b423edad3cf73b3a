"""Looks up names for the shell completion scripts. Failed lookups print no error."""

from __future__ import annotations

import argparse
import os
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress

from cli.commands.inspect import fetch
from cli.connection import connect
from cli.printing.jobs import is_job
from connection import contexts
from connection.cluster import Cluster
from connection.failure import EXIT_OK, CommandFailed
from proto import control_pb2, objects_pb2
from spec.stored import STORED, Stored

CALL_SECONDS_MAX = 3.0
_KINDS_IN_TASK_LISTING = frozenset({"TASK", "SERVICE", "APP/SERVICE", "SERVICE=", "JOB", "APP"})


def complete(arguments: Sequence[str]) -> int:
    """Prints one name per line.

    The `kinds` argument says which names, such as "APP|SERVICE". The kind "SERVICE=" means service names followed by
    "=".
    """
    parser = argparse.ArgumentParser(add_help=False, allow_abbrev=False)
    parser.add_argument("--context")
    parser.add_argument("--socket")
    parser.add_argument("--tenant")
    parser.add_argument("kinds")
    options = parser.parse_args(arguments)
    kinds = options.kinds.split("|")
    names = set[str]()
    with suppress(CommandFailed):
        if "CONTEXT" in kinds:
            names.update(contexts.read(contexts.folder_of(os.environ)).known)
        if _KINDS_IN_TASK_LISTING & set(kinds) or any(kind in _LISTERS for kind in kinds):
            names.update(_names(connect(options, prompts=False, all_tenants="TENANT" in kinds), kinds))
    print("".join(f"{name}\n" for name in sorted(names)), end="")
    return EXIT_OK


def _names(cluster: Cluster, kinds: Sequence[str]) -> Iterable[str]:
    if _KINDS_IN_TASK_LISTING & set(kinds):
        request = control_pb2.ListTasksRequest()
        yield from _names_in_listing(cluster.ask("tasks").ListTasks(request, timeout=CALL_SECONDS_MAX), kinds)
    for kind in kinds:
        if kind in _LISTERS:
            yield from _LISTERS[kind](cluster)


def _names_in_listing(listing: control_pb2.ListTasksReply, kinds: Sequence[str]) -> Iterable[str]:
    """Yields the names of the requested kinds as APP/NAME, and also as NAME if only one app uses that name."""
    qualified_names = []
    if {"SERVICE", "SERVICE="} & set(kinds):
        qualified_names += [(service.app, service.meta.name) for service in listing.services]
    if "JOB" in kinds:
        qualified_names += [(service.app, service.meta.name) for service in listing.services if is_job(service)]
    if "TASK" in kinds:
        qualified_names += [(task.app, task.meta.name) for task in listing.tasks]
    if {"TASK", "SERVICE"} & set(kinds):
        qualified_names += [
            (service.app, service.spec.container_name) for service in listing.services if service.spec.container_name
        ]
    apps: dict[str, set[str]] = {}
    suffix = "=" if "SERVICE=" in kinds else ""
    for app, name in qualified_names:
        apps.setdefault(name, set()).add(app)
        yield f"{app}/{name}{suffix}"
    yield from (f"{name}{suffix}" for name, owners in apps.items() if len(owners) == 1)
    if "APP/SERVICE" in kinds:
        yield from (f"{service.app}/{service.meta.name}" for service in listing.services)
    if "APP" in kinds:
        yield from (service.app for service in listing.services)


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


def _name_lister(kind: Stored) -> Callable[[Cluster], Iterable[str]]:
    """Returns a function that lists one kind of object as NAME, or as APP/NAME for objects that belong to an app."""

    def names(cluster: Cluster) -> Iterable[str]:
        items = getattr(fetch(cluster, kind.word, ""), kind.plural)  # `word` is the kind's name in the API
        return (f"{getattr(item, 'app', '')}/{item.meta.name}".removeprefix("/") for item in items)

    return names


_LISTERS: Mapping[str, Callable[[Cluster], Iterable[str]]] = {
    **{kind.noun.upper(): _name_lister(kind) for kind in STORED if kind.noun.upper() not in _KINDS_IN_TASK_LISTING},
    "HOST": _nodes,
    "TENANT": _tenants,
    "IMAGE": _images,
    "SECRET": _files(objects_pb2.FILE_KIND_SECRET),
    "CONFIG": _files(objects_pb2.FILE_KIND_CONFIG),
}
