"""Decides whether a deploy comes from the same project as the app's previous deploy. Pure.

People deploy the same project from a laptop, from CI and from a colleague's clone: these share a Git remote. Two
different projects get the same app name by accident if neither sets a name and their folders have the same name. They
can be told apart by their Git repositories, or by their paths if they are on one machine. An `Origin` holds
fingerprints of these, and `named`, which is true if the app's name was set explicitly.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from proto import objects_pb2 as objects

REMEMBERED_MAX = 16  # fingerprints of each kind


def same_project(
    stored: objects.Origin,
    incoming: objects.Origin,
    running: Mapping[str, objects.ServiceSpec],
    requested: Mapping[str, objects.ServiceSpec],
) -> bool:
    """Returns whether both origins are one project, and True if that is unknown. `running` and `requested` hold the
    app's current and requested services, by name."""
    if not stored.folders or not incoming.folders:
        return True
    if _common(stored.folders, incoming.folders):
        return True
    both_in_git = bool(stored.repositories and incoming.repositories)
    if incoming.named:
        return not both_in_git or _common(stored.repositories, incoming.repositories)
    if both_in_git or (stored.machine and stored.machine == incoming.machine):
        return False
    return _mostly_the_same(running, requested)


def merge_origins(stored: objects.Origin, incoming: objects.Origin) -> objects.Origin:
    """Merges the origins after another deploy of the same project, newest first."""
    return objects.Origin(
        named=incoming.named,
        repositories=_newest(incoming.repositories, stored.repositories),
        folders=_newest(incoming.folders, stored.folders),
        machine=incoming.machine,
        inodes=_newest(incoming.inodes, stored.inodes),
    )


def _newest(incoming: Iterable[str], stored: Iterable[str]) -> list[str]:
    return list(dict.fromkeys([*incoming, *stored]))[:REMEMBERED_MAX]


def _common(first: Iterable[str], second: Iterable[str]) -> bool:
    return not set(first).isdisjoint(second)


def _mostly_the_same(first: Mapping[str, objects.ServiceSpec], second: Mapping[str, objects.ServiceSpec]) -> bool:
    """Returns whether over half of all services are in both, with the same image apart from its tag."""
    images = {name: _repository(spec.container.image) for name, spec in first.items()}
    common = sum(images.get(name) == _repository(spec.container.image) for name, spec in second.items())
    return 2 * common > len(first.keys() | second.keys())


def _repository(image: str) -> str:
    path, slash, last = image.partition("@")[0].rpartition("/")
    return path + slash + last.partition(":")[0]
