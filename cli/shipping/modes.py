"""Chooses what each mount of a local path becomes, and which mounts share a volume."""

from __future__ import annotations

import enum
import os
import posixpath
import stat
from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from copy import deepcopy
from dataclasses import dataclass, replace
from pathlib import Path

from cli.shipping.layout import View, as_bytes
from cli.shipping.names import volume_name
from proto.control_pb2 import AppSpec

_DATABASE_SUFFIXES = (".db", ".sqlite", ".sqlite3", ".duckdb", ".rdb")


class Choice(enum.Enum):
    """Lists the values of `x-fairway: {mounts: {TARGET: VALUE}}`."""

    SHIP = "ship"  # copied with the deploy to every host that runs the service
    SEED = "seed"  # a volume initialised with the files; later deploys update it
    DATA = "data"  # a volume that begins empty


@dataclass(frozen=True)
class LocalMount:
    """Describes a mount whose source is a path on the deploying machine."""

    service: str
    index: int  # position in the container's mounts
    path: Path  # absolute
    written: str  # the path as written in the Compose file, such as "./conf"
    read_only: bool = False
    choice: Choice | None = None  # if None, it is chosen from what exists at the path
    key: str = ""  # "compose.yaml:7: services.web.volumes[0]", for messages

    @property
    def is_earlier(self) -> bool:
        """Returns whether no service has this mount any more (earlier_mounts.py)."""
        return not self.service


class PathState(enum.Enum):
    MISSING = "missing"
    EMPTY_FOLDER = "empty"
    FOLDER = "folder"
    EMPTY_FILE = "an empty file"
    FILE = "file"


class MountModes:
    """Answers for all local mounts of a project, from what is at their paths and which volumes the app has."""

    def __init__(
        self,
        app: AppSpec,
        mounts: Sequence[LocalMount],
        project: Path,
        existing_volumes: Mapping[str, bool],
        unmounted_volumes: Collection[str],
        earlier_mounts: Sequence[LocalMount] = (),
    ) -> None:
        """`earlier_mounts` stand for paths that the file no longer mounts, but whose volumes hold what it does."""
        self._unmounted_volumes = unmounted_volumes
        self._mounts = mounts
        self._earlier_mounts = {mount.path: mount for mount in earlier_mounts}
        self._project = project
        self._existing_volumes = existing_volumes
        self.specs = {name: deepcopy(app.services[name]) for name in {mount.service for mount in mounts}}  # unresolved
        self.by_path = defaultdict[Path, list[LocalMount]](list)
        for mount in (*mounts, *earlier_mounts):
            self.by_path[mount.path].append(mount)
        self.states = {path: _path_state(path) for path in self.by_path}
        self._choices = {mount: self._choose(mount) for mount in mounts}
        for mount in earlier_mounts:
            has_files = self.states[mount.path] in (PathState.FOLDER, PathState.FILE)
            follows = existing_volumes.get(self.volume_name(mount)) and has_files
            self._choices[mount] = Choice.SEED if follows else Choice.DATA
        self.nested = self._find_nested()
        self._views = self._find_views()

    def choice_of(self, mount: LocalMount) -> Choice:
        return self._choices[mount]

    def views_of(self, mount: LocalMount) -> list[View]:
        """Returns the mounts that show this one's path, or a part of it, from the same files."""
        return self._views[_source_of(mount)]

    def _find_views(self) -> dict[tuple[Path, bool], list[View]]:
        views = defaultdict[tuple[Path, bool], list[View]](list)
        for mount in self._mounts:
            container = self.specs[mount.service].container
            added_mounts = [*self.nested.get(mount.path, ())] if mount.choice is None else []
            view = View(mount.service, container, container.mounts[mount.index].target, b"", added_mounts)
            views[_source_of(mount)].append(view)
            if self.choice_of(mount) is not Choice.SHIP and (outer := self.containing_mount(mount)) is not None:
                views[_source_of(outer)].append(replace(view, part=as_bytes(mount.path.relative_to(outer.path))))
            for path in added_mounts:
                if (inner := self.nested[mount.path][path]).is_earlier:
                    target = posixpath.join(view.target, *path.parts)
                    views[_source_of(inner)].append(View(mount.service, container, target))
        return views

    def _find_nested(self) -> dict[Path, dict[Path, LocalMount]]:
        """Returns, for each mounted folder, the paths within it that are in other volumes."""
        nested_mounts = defaultdict[Path, dict[Path, LocalMount]](dict)
        outer_choices = {mount.path: self.choice_of(mount) for mount in self._mounts}
        for mount in (*self._mounts, *self._earlier_mounts.values()):
            if self.choice_of(mount) is not Choice.SHIP:
                holder = self.containing_mount(mount)
                for outer in filter(outer_choices.__contains__, mount.path.parents):
                    if holder is None or (holder.is_earlier and outer_choices[outer] is Choice.SHIP):
                        nested_mounts[outer].setdefault(mount.path.relative_to(outer), mount)
        return nested_mounts

    def containing_mount(self, local_mount: LocalMount) -> LocalMount | None:
        """Returns the mount of a parent folder whose volume contains this path, if any."""
        needs_own_volume = self.volume_name(local_mount) in self._existing_volumes or self.is_file(local_mount)
        if needs_own_volume or local_mount.choice is not None:
            return None
        earlier_parents = filter(None, map(self._earlier_mounts.get, local_mount.path.parents))
        parents = filter(None, (self._parent_mount(local_mount), *earlier_parents))
        parent_mount = max(parents, key=lambda parent: len(parent.path.parts), default=None)
        if parent_mount is None or self.choice_of(parent_mount) is Choice.SHIP:
            return None
        return self.containing_mount(parent_mount) or parent_mount

    def mount_points(self, outer: LocalMount) -> list[Path]:
        return [path for path, inner in self.nested.get(outer.path, {}).items() if not self.is_file(inner)]

    def _choose(self, mount: LocalMount) -> Choice:
        state = self.states[mount.path]
        if mount.choice is not None:
            return mount.choice
        same_path_mounts = self.by_path[mount.path]
        if explicit_choices := {other.choice for other in same_path_mounts if other.choice is not None}:
            return next(choice for choice in (Choice.DATA, Choice.SEED, Choice.SHIP) if choice in explicit_choices)
        writable = not all(other.read_only for other in same_path_mounts)
        was_seeded = self._existing_volumes.get(self.volume_name(mount))
        if was_seeded and not writable and self.volume_name(mount) in self._unmounted_volumes:
            was_seeded = None  # it has what the folder had when it was writable
        if self.is_file(mount) and was_seeded:
            return Choice.SEED
        if was_seeded is False:
            return Choice.DATA
        if state in (PathState.MISSING, PathState.EMPTY_FOLDER, PathState.EMPTY_FILE):
            # A path that nobody writes to stays empty, and a volume would only pin tasks to its host.
            return Choice.DATA if writable or was_seeded or self._parent_mount(mount) else Choice.SHIP
        if state is PathState.FOLDER and (writable or self._parent_mount(mount)):
            return Choice.SEED
        return Choice.SEED if writable and mount.path.suffix in _DATABASE_SUFFIXES else Choice.SHIP

    def began_empty(self, mount: LocalMount) -> bool:
        """Returns whether this folder has files now, although no deploy has sent any to its volume."""
        return (
            self._existing_volumes.get(self.volume_name(mount)) is False
            and self.states[mount.path] is PathState.FOLDER
            and all(other.choice is None for other in self.by_path[mount.path])
        )

    def _parent_mount(self, mount: LocalMount) -> LocalMount | None:
        """Returns a writable mount of a parent folder, whose writes must be visible through this mount."""
        for path in mount.path.parents:
            for other in self.by_path.get(path, ()):
                if not other.read_only and other.choice in (None, Choice.SEED, Choice.DATA):
                    return other
        return None

    def is_file(self, local_mount: LocalMount) -> bool:
        """Returns whether the path is a file, or is missing now but was a file in an earlier deploy."""
        state = self.states[local_mount.path]
        if state is PathState.MISSING:
            return (
                volume_name(local_mount.path, local_mount.written, self._project, file=True) in self._existing_volumes
            )
        return state in (PathState.FILE, PathState.EMPTY_FILE)

    def volume_name(self, local_mount: LocalMount) -> str:
        """Returns the name of the volume that replaces the path."""
        return volume_name(local_mount.path, local_mount.written, self._project, file=self.is_file(local_mount))


def _source_of(mount: LocalMount) -> tuple[Path, bool]:
    """A folder that has become read-only is shipped, while its writable parts stay in its earlier volume."""
    return mount.path, mount.is_earlier


def _path_state(path: Path) -> PathState:
    try:
        info = path.stat()
    except OSError:
        return PathState.MISSING
    if not stat.S_ISDIR(info.st_mode):
        return PathState.EMPTY_FILE if stat.S_ISREG(info.st_mode) and not info.st_size else PathState.FILE
    try:
        with os.scandir(path) as entries:
            return PathState.FOLDER if any(True for _ in entries) else PathState.EMPTY_FOLDER
    except OSError:
        return PathState.FOLDER  # packing reports that it is unreadable
