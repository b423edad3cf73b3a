"""Decides whether a deploy comes from the same project as the app's previous deploy. Pure.

People deploy the same project from a laptop, from CI and from a colleague's clone: these share a Git remote. Two
projects collide by accident if neither sets a name and their folders have the same name: these differ in the
repository, or in the folder on one machine.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from proto import objects_pb2 as objects

REMEMBERED_MAX = 16  # fingerprints of each kind


def same_project(
    known: objects.Origin,
    given: objects.Origin,
    running: Mapping[str, objects.ServiceSpec],
    asked: Mapping[str, objects.ServiceSpec],
) -> bool:
    """Returns whether both origins are one project, and True if that is unknown. `running` and `asked` hold the
    app's current and requested services, by name."""
    if not known.folders or not given.folders:
        return True
    if _common(known.folders, given.folders):
        return True
    both_in_git = bool(known.repositories and given.repositories)
    if given.named:
        return not both_in_git or _common(known.repositories, given.repositories)
    if both_in_git or (known.machine and known.machine == given.machine):
        return False
    return _mostly_the_same(running, asked)


def merge_origins(known: objects.Origin, given: objects.Origin) -> objects.Origin:
    """Merges the origins after another deploy of the same project, newest first."""
    return objects.Origin(
        named=given.named,
        repositories=_newest(given.repositories, known.repositories),
        folders=_newest(given.folders, known.folders),
        machine=given.machine,
    )


def _newest(given: Iterable[str], known: Iterable[str]) -> list[str]:
    return list(dict.fromkeys([*given, *known]))[:REMEMBERED_MAX]


def _common(one: Iterable[str], other: Iterable[str]) -> bool:
    return not set(one).isdisjoint(other)


def _mostly_the_same(one: Mapping[str, objects.ServiceSpec], other: Mapping[str, objects.ServiceSpec]) -> bool:
    """Returns whether over half of all services are in both, with the same image apart from its tag."""
    images = {name: _repository(spec.container.image) for name, spec in one.items()}
    common = sum(images.get(name) == _repository(spec.container.image) for name, spec in other.items())
    return 2 * common > len(one.keys() | other.keys())


def _repository(image: str) -> str:
    path, slash, last = image.partition("@")[0].rpartition("/")
    return path + slash + last.partition(":")[0]
