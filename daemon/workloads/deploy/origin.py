"""Whether the files of a deploy belong to the project that the app was deployed from before. Pure.

People deploy the same project from a laptop, from CI and from a colleague's clone: these share a remote of the Git
repository. Two projects meet by accident where both have no name of their own and lie in folders that are called the
same: these differ in the repository, or in the folder of one machine.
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
    """True also where nobody can tell. `running`: the services of the app as it is, by name; `asked`: those of the
    deploy."""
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


def remembered(known: objects.Origin, given: objects.Origin) -> objects.Origin:
    """What an app remembers after another deploy of the same project: the newest first."""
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
    """More than half of all services are in both, with the same image but for its tag."""
    images = {name: _repository(spec.container.image) for name, spec in one.items()}
    common = sum(images.get(name) == _repository(spec.container.image) for name, spec in other.items())
    return 2 * common > len(one.keys() | other.keys())


def _repository(image: str) -> str:
    path, slash, last = image.partition("@")[0].rpartition("/")
    return path + slash + last.partition(":")[0]
