"""Validates the mounts in a task's spec and lists what to prepare for them, without I/O.

A *need* is one validated mount. *Project files*, also called shipped files, are those that a deploy uploads from the
folder of the Compose project.
"""

from __future__ import annotations

import posixpath
from collections.abc import Iterable
from dataclasses import dataclass

from proto.objects_pb2 import Mount
from proto.shipped_pb2 import FolderOwner, ShippedFiles
from spec.volumes.anonymous import normal_target, target_key
from spec.volumes.remotes import remote_problem
from storage.errors import InvalidMount


@dataclass(frozen=True)
class VolumeNeed:
    """Requests a volume by its name in the app.

    An empty name means an anonymous volume, which the task's replacement inherits.
    """

    name: str
    target: str
    read_only: bool = False
    no_copy: bool = False  # do not fill it from the image
    subpath: str = ""  # path within the volume; empty mounts all of it
    make_subpath: bool = False  # create a missing subpath as a folder
    digest: str = ""  # of the project files that initialise and update it
    owner: FolderOwner | None = None  # of those files on the deploying machine


@dataclass(frozen=True)
class BindNeed:
    """Requests a path of the host that operators must allow."""

    source: str
    target: str
    read_only: bool = False
    create: bool = False  # create a missing source as a folder
    propagation: str = ""  # as in mount(8), such as "rslave"; empty means none


@dataclass(frozen=True)
class TmpfsNeed:
    target: str
    size_bytes: int = 0  # 0 means the runtime's default
    mode: int = 0  # 0 means the runtime's default
    read_only: bool = False
    options: tuple[str, ...] = ()  # additional mount(8) options


@dataclass(frozen=True)
class RemoteNeed:
    """Requests a network file system."""

    source: str
    target: str
    file_system: str
    options: tuple[str, ...] = ()  # mount(8) options
    read_only: bool = False


@dataclass(frozen=True)
class ShippedNeed:
    """Requests project files: the host's shared copy if read-only, otherwise a private copy for the task."""

    digest: str
    file: str  # the name of the single file to mount; empty mounts a folder
    target: str
    read_only: bool = False


Need = VolumeNeed | BindNeed | TmpfsNeed | RemoteNeed | ShippedNeed


def plan(mounts: Iterable[Mount], image_volumes: Iterable[str] = ()) -> list[Need]:
    """Returns what a task's mounts need, with outer targets before inner ones.

    `image_volumes` are the paths that the image declares as volumes. As in Docker, each one that no mount covers
    becomes an anonymous volume. Raises InvalidMount if a target is not an absolute path below / or appears twice, or if
    a source is missing or malformed.
    """
    needs: dict[str, Need] = {}
    for mount in mounts:
        need = _need(mount)
        if need.target in needs:
            raise InvalidMount(f"two mounts have the target {need.target}: leave one out")
        needs[need.target] = need
    for path in image_volumes:
        target = clean_target(path)
        needs.setdefault(target, VolumeNeed("", target))
    return sorted(needs.values(), key=lambda need: (need.target.count("/"), need.target))


def clean_target(target: str) -> str:
    """Returns the path without . and .. components. Raises InvalidMount."""
    cleaned = normal_target(target)
    if not target.startswith("/") or cleaned == "/" or "\0" in target:
        raise InvalidMount(f"mount target {target!r}: it must be an absolute path below /")
    return cleaned


def clean_subpath(subpath: str) -> str:
    """Normalises a subpath, which may be empty. Raises InvalidMount if it leads out of the volume."""
    if not subpath:
        return ""
    cleaned = posixpath.normpath(subpath)
    if subpath.startswith("/") or cleaned in (".", "..") or cleaned.startswith("../") or "\0" in subpath:
        raise InvalidMount(f"subpath {subpath!r}: it must be a path within the volume")
    return cleaned


def anonymous_id(task_id: str, target: str) -> str:
    """Returns the id of a task's anonymous volume. It is deterministic, so preparation can be repeated."""
    return f"{task_id}-{target_key(target)}"


def _need(mount: Mount) -> Need:
    target = clean_target(mount.target)
    if mount.kind == Mount.Kind.KIND_TMPFS:
        if mount.source:
            raise InvalidMount(f"mount {target}: a tmpfs has no source, but {mount.source!r} is given")
        if mount.tmpfs_size_bytes < 0:
            raise InvalidMount(f"mount {target}: the size {mount.tmpfs_size_bytes} is negative")
        return TmpfsNeed(target, mount.tmpfs_size_bytes, mount.tmpfs_mode, mount.read_only, tuple(mount.options))
    if mount.kind == Mount.Kind.KIND_VOLUME:
        if "/" in mount.source:
            raise InvalidMount(f"mount {target}: {mount.source!r} is no name of a volume")
        if mount.subpath and not mount.source:
            raise InvalidMount(f"mount {target}: an anonymous volume has no subpath")
        return VolumeNeed(
            mount.source,
            target,
            mount.read_only,
            mount.no_copy,
            clean_subpath(mount.subpath),
            mount.make_subpath,
            mount.shipped.digest,
            mount.shipped.owner if mount.shipped.HasField("owner") else None,
        )
    if mount.kind == Mount.Kind.KIND_BIND:
        if not mount.source.startswith("/"):
            raise InvalidMount(f"mount {target}: the source {mount.source!r} must be an absolute path")
        return BindNeed(mount.source, target, mount.read_only, mount.create_host_path, mount.propagation)
    if mount.kind == Mount.Kind.KIND_REMOTE:
        if problem := remote_problem(mount):
            raise InvalidMount(f"mount {target}: it {problem}")
        return RemoteNeed(mount.source, target, mount.file_system, tuple(mount.options), mount.read_only)
    if mount.kind == Mount.Kind.KIND_SHIPPED:
        return ShippedNeed(mount.shipped.digest, _file_name(mount.shipped, target), target, mount.read_only)
    raise InvalidMount(f"mount {target}: its kind is not known; use a volume, a bind or a tmpfs")


def _file_name(shipped: ShippedFiles, target: str) -> str:
    if "/" in shipped.file or shipped.file in (".", "..") or "\0" in shipped.file:
        raise InvalidMount(f"mount {target}: {shipped.file!r} is not the name of a file")
    return shipped.file
