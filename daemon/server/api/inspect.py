"""Returns complete stored objects by kind and name, without their secret fields. Pure."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any

from google.protobuf.message import Message

from daemon.node.errors import Kind, Refused
from daemon.server.api.task_replies import fill_specs
from daemon.state import lookup
from proto import control_pb2 as control
from proto import objects_pb2 as objects
from raft.schema import kind_of_table, without_secrets
from raft.store import Store
from spec.stored import STORED_BY_NAME
from spec.volumes.trash import is_listed

Finder = Callable[[Store, str], Iterable[Message]]


def inspect(store: Store, request: control.InspectRequest) -> control.InspectReply:
    """Returns the objects of a kind that match the name.

    An empty name matches all, unless the kind has its own lookup function in _FINDERS. Raises Refused if the name or
    the kind is unknown.
    """
    descriptor = STORED_BY_NAME.get(request.kind)
    if descriptor is None:
        raise Refused(f"there is no kind {request.kind!r}; there are {', '.join(sorted(STORED_BY_NAME))}")
    find = _FINDERS.get(descriptor.word)  # `word` is the kind's name in the API, and `plural` that of its table
    matches = list(
        find(store, request.name) if find is not None else _matching_objects(store, descriptor.plural, request.name)
    )
    if not matches and (request.name or find is not None):
        raise Refused(f"there is no {request.kind} {request.name!r}", Kind.NOT_FOUND)
    reply = control.InspectReply()
    getattr(reply, descriptor.plural).extend(map(without_secrets, matches))
    fill_specs(reply.tasks)
    for volume in reply.volumes:
        for snapshot in [snapshot for snapshot in volume.snapshots if snapshot.HasField("trash")]:
            volume.snapshots.remove(snapshot)
    return reply


def _matching_objects(store: Store, table: str, name: str) -> Iterable[Message]:
    """Returns the objects that match by id, NAME, APP/NAME, or the name that other apps' Compose files use."""
    kind = kind_of_table(table)
    assert kind is not None, table
    listed_objects = (
        stored for stored in store.table(kind.message) if not isinstance(stored, objects.Volume) or is_listed(stored)
    )
    return [stored for stored in listed_objects if not name or name in _names(stored)]


def _names(stored: Any) -> set[str]:
    names = {stored.meta.id, stored.meta.name}
    if app := getattr(stored, "app", ""):
        names.add(f"{app}/{stored.meta.name}")
    if isinstance(stored, objects.Network | objects.Volume):
        names.add(stored.shared_name or f"{stored.app}_{stored.meta.name}")
    return names


def _cluster(store: Store, name: str) -> Iterable[Message]:
    return [cluster for cluster in store.table(objects.Cluster) if name in ("", cluster.meta.name, cluster.meta.id)]


def _image(store: Store, name: str) -> Iterable[Message]:
    def matches(image: objects.Image) -> bool:
        short_name = image.meta.name.removeprefix("docker.io/").removeprefix("library/")
        return name in (image.meta.id, image.meta.name, image.manifest_digest, short_name)

    return [image for image in store.table(objects.Image) if matches(image)]


def _file(kind: objects.FileKind.ValueType) -> Finder:
    def find(store: Store, name: str) -> Iterable[Message]:
        files = [file for file in store.table(objects.TaskFile) if file.kind == kind and not file.in_trash]
        matches = [file for file in files if name in (file.meta.id, file.meta.name)]
        return sorted(matches, key=lambda file: file.version)

    return find


# Kinds with their own rules for resolving a name.
_FINDERS: dict[str, Finder] = {
    "app": lambda store, name: [lookup.find_app(store, name)],
    "service": lambda store, name: lookup.find_services(store, name) if name else [],
    "task": lookup.find_tasks,
    "node": lambda store, name: [lookup.find_node(store, name)],
    "cluster": _cluster,
    "image": _image,
    "secret": _file(objects.FILE_KIND_SECRET),
    "config": _file(objects.FILE_KIND_CONFIG),
}
