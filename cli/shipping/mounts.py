"""Turns each mount of a local path into files shipped with the deploy, a seeded volume or an empty volume."""

from __future__ import annotations

import enum
import os
import stat
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path, PurePosixPath

from cli.boundary import Boundary
from cli.printing import humanize
from cli.shipping.names import volume_name
from cli.shipping.packing import (
    CannotPack,
    NotReadable,
    PackedFiles,
    TooLarge,
    pack,
    pack_empty_file,
    pack_empty_folder,
)
from proto import control_pb2, objects_pb2
from proto.formats.shipped_files import APP_BYTES_MAX, APP_FILES_MAX
from spec.formatting import names_text

MOUNTS_SHOWN = 3
SERVICES_SHOWN = 4
_DATABASE_SUFFIXES = (".db", ".sqlite", ".sqlite3", ".duckdb", ".rdb")


class Choice(enum.Enum):
    """Lists the values of `x-fairway: {mounts: {TARGET: VALUE}}`."""

    SHIP = "ship"  # copied with the deploy to every host that runs the service
    SEED = "seed"  # a volume initialised with the files; deploys update those that the app has not changed
    DATA = "data"  # a volume that begins empty


@dataclass(frozen=True)
class LocalMount:
    """Describes a mount whose source is a path on the deploying machine."""

    service: str
    index: int  # in the container's mounts
    path: Path  # absolute
    written: str  # as the Compose file has it: "./conf"
    read_only: bool = False
    choice: Choice | None = None  # None decides from what exists at the path
    key: str = ""  # "compose.yaml:7: services.web.volumes[0]", for messages


@dataclass
class ResolvedMounts:
    """Holds the uploads and messages for mounts that are already resolved in the AppSpec. Use it in a `with`."""

    uploads: dict[str, PackedFiles] = field(default_factory=dict)  # digest -> files that the cluster must have
    seeds: dict[str, PackedFiles] = field(default_factory=dict)  # volume -> its initial files
    lines: list[str] = field(default_factory=list)  # a description of each mount, for the user
    warnings: list[str] = field(default_factory=list)
    packed: list[PackedFiles] = field(default_factory=list)  # all that must be closed

    def __enter__(self) -> ResolvedMounts:
        return self

    def __exit__(self, *_: object) -> None:
        for packed in self.packed:
            packed.close()


class ShippingRefused(Exception):
    """Reports the mounts that cannot be resolved, one per line."""


class _PathState(enum.Enum):
    MISSING = "missing"
    EMPTY_FOLDER = "empty"
    FOLDER = "folder"
    EMPTY_FILE = "an empty file"
    FILE = "file"


def resolve_mounts(
    app: control_pb2.AppSpec,
    mounts: Sequence[LocalMount],
    project: Path,
    known: Mapping[str, bool],
    boundary: Boundary | None = None,
) -> ResolvedMounts:
    """Resolves the local mounts in `app`, and adds the volumes they need.

    `project` is the folder of the first Compose file. `known` maps the app's existing volumes to whether they were
    seeded from project files: a data volume stays one, whatever the local folder contains now. `boundary` checks the
    paths that are packed. Raises ShippingRefused.
    """
    return _MountResolver(app, mounts, project, known, boundary or Boundary({})).settled()


def unmounted_volumes(app: control_pb2.AppSpec) -> list[str]:
    """Returns the volumes with x-fairway.backup that no service mounts."""
    mounts = (mount for service in app.services.values() for mount in service.container.mounts)
    mounted = {mount.source for mount in mounts if mount.kind == objects_pb2.Mount.KIND_VOLUME}
    return sorted(name for name, volume in app.volumes.items() if volume.HasField("backup") and name not in mounted)


_NOT_SENT = {
    _PathState.MISSING: " (there is no such folder here)",
    _PathState.FOLDER: " (what is in it here stays here); `fairway cp` copies files in and out",
}


class _MountResolver:
    def __init__(
        self,
        app: control_pb2.AppSpec,
        mounts: Sequence[LocalMount],
        project: Path,
        known: Mapping[str, bool],
        boundary: Boundary,
    ) -> None:
        self._boundary = boundary
        self._app = app
        self._project = project
        self._known = known
        self._mounts = mounts
        self._scheduled = unmounted_volumes(app)  # declared only to schedule backups of a path's volume
        self._own = {*app.volumes} - {*self._scheduled}  # names that the file itself defines
        self._by_path: dict[Path, list[LocalMount]] = defaultdict(list)
        for mount in mounts:
            self._by_path[mount.path].append(mount)
        self._there = {path: _path_state(path) for path in self._by_path}
        self._inner: dict[Path, dict[Path, LocalMount]] = {}  # see `_find_inner`
        self._packed: dict[Path, PackedFiles] = {}
        self._without_file: dict[str, list[str]] = {}  # missing file -> services that mount it
        self._result = ResolvedMounts()

    def settled(self) -> ResolvedMounts:
        choices = {id(mount): self._choose(mount) for mount in self._mounts}
        self._inner = self._find_inner(choices)
        problems = []
        services = defaultdict[str, list[str]](list)  # grouped by the description of their mount
        for local in self._mounts:
            mount = self._app.services[local.service].container.mounts[local.index]
            try:
                description = self._apply(local, choices[id(local)], mount, choices)
                description += "".join(self._mount_inner(local, mount, choices))
            except (CannotPack, OSError) as error:
                problems.append(_refusal(local, error))
            else:
                services[f"{local.written} at {mount.target}: {description}"].append(local.service)
        for description, names in services.items():
            more = f" and {len(names) - SERVICES_SHOWN} more" if len(names) > SERVICES_SHOWN else ""
            self._result.lines.append(f"{', '.join(names[:SERVICES_SHOWN])}{more}: {description}")
        for written, names in self._without_file.items():
            finds = "finds" if len(names) == 1 else "find"
            found = f"{names_text(names, 'services')} {finds} an empty folder"
            self._result.warnings.append(f"there is no {written} here: {found}")
        for name in (volume for volume in unmounted_volumes(self._app) if volume in self._scheduled):
            del self._app.volumes[name]
            why = "its path is deployed with the app, or lies in the volume of a folder above"
            self._result.warnings.append(f"x-fairway.backup of volume {name} has no effect: {why}")
        problems.extend(self._too_much())
        if problems:
            self._result.__exit__()
            raise ShippingRefused("\n".join(dict.fromkeys(problems)))
        return self._result

    def _find_inner(self, choices: Mapping[int, Choice]) -> dict[Path, dict[Path, LocalMount]]:
        """Returns, for each mounted folder, the paths within it that have volumes of their own."""
        found = defaultdict[Path, dict[Path, LocalMount]](dict)
        for mount in self._mounts:
            if choices[id(mount)] is not Choice.SHIP and self._holder(mount, choices) is None:
                for outer in filter(self._by_path.__contains__, mount.path.parents):
                    found[outer].setdefault(mount.path.relative_to(outer), mount)
        return found

    def _holder(self, local: LocalMount, choices: Mapping[int, Choice]) -> LocalMount | None:
        """Returns the mount of a parent folder whose volume contains this path, if any."""
        above = self._parent_mount(local) if local.choice is None else None
        own = self._name(local) in self._known or self._is_file(local)
        return above if above is not None and not own and choices[id(above)] is not Choice.SHIP else None

    def _mount_inner(self, outer: LocalMount, mount: objects_pb2.Mount, choices: Mapping[int, Choice]) -> Iterator[str]:
        """Mounts the volumes of nested paths inside an outer mount, and yields a description of each.

        This lets a service that mounts the parent folder, such as a backup job, see what is written to them.
        """
        mounts = self._app.services[outer.service].container.mounts
        own = [PurePosixPath(other.target) for other in mounts]
        if outer.choice is None:
            for path, inner in sorted(self._inner.get(outer.path, {}).items()):
                target = (top := PurePosixPath(mount.target)).joinpath(*path.parts)
                is_hidden = any(target.is_relative_to(other) and top in other.parents for other in own)
                if not is_hidden and (inner.path.exists() or not self._is_file(inner)):
                    added = mounts.add(
                        kind=objects_pb2.Mount.KIND_VOLUME, target=str(target), read_only=mount.read_only
                    )
                    self._fill(inner, choices[id(inner)], added)
                    yield f"; {path.as_posix()} is volume {added.source}"

    def _mount_points(self, outer: LocalMount) -> list[Path]:
        return [path for path, inner in self._inner.get(outer.path, {}).items() if not self._is_file(inner)]

    def _choose(self, mount: LocalMount) -> Choice:
        state = self._there[mount.path]
        if mount.choice is not None:
            return mount.choice
        others = self._by_path[mount.path]
        if explicit := {other.choice for other in others if other.choice is not None}:
            return next(choice for choice in (Choice.DATA, Choice.SEED, Choice.SHIP) if choice in explicit)
        writable = not all(other.read_only for other in others)
        seeded = self._known.get(self._name(mount))
        if self._is_file(mount) and seeded:
            return Choice.SEED
        if seeded is False:
            return Choice.DATA
        if state in (_PathState.MISSING, _PathState.EMPTY_FOLDER, _PathState.EMPTY_FILE):
            # A path that nobody writes to stays empty, and a volume would only pin tasks to its host.
            return Choice.DATA if writable or seeded or self._parent_mount(mount) else Choice.SHIP
        if state is _PathState.FOLDER and (writable or self._parent_mount(mount)):
            return Choice.SEED
        return Choice.SEED if writable and mount.path.suffix in _DATABASE_SUFFIXES else Choice.SHIP

    def _parent_mount(self, mount: LocalMount) -> LocalMount | None:
        """Returns a writable mount of a parent folder, whose writes must be visible through this mount."""
        for path in mount.path.parents:
            for other in self._by_path.get(path, ()):
                if not other.read_only and other.choice in (None, Choice.SEED, Choice.DATA):
                    return other
        return None

    def _apply(self, local: LocalMount, choice: Choice, mount: objects_pb2.Mount, choices: Mapping[int, Choice]) -> str:
        """Resolves one mount and returns its description."""
        mount.CopyFrom(objects_pb2.Mount(target=mount.target, read_only=mount.read_only))  # drop bind-only fields
        if choice is Choice.SHIP:
            return self._ship(local, mount)
        mount.kind = objects_pb2.Mount.KIND_VOLUME
        if (above := self._holder(local, choices)) is not None:
            self._fill(above, choices[id(above)], mount)
            mount.subpath = local.path.relative_to(above.path).as_posix()
            mount.make_subpath = True
            return f"{mount.subpath} in volume {mount.source}"
        packed = self._fill(local, choice, mount)
        if choice is Choice.SEED and packed is not None:
            ships = "" if local.read_only else "; with :ro it goes to every host"
            return f"volume {mount.source} on one host, which begins with what is here ({_extent(packed)}){ships}"
        if self._is_file(local):
            return f"data, a file in volume {mount.source}"
        self._warn_missing(local, mount)
        return f"data, in volume {mount.source}{_NOT_SENT.get(self._there[local.path], '')}"

    def _warn_missing(self, local: LocalMount, mount: objects_pb2.Mount) -> None:
        """Records a warning if the path is missing and its name looks like a file's."""
        if self._there[local.path] is _PathState.MISSING and _like_file(local.written) and _like_file(mount.target):
            self._without_file.setdefault(local.written, []).append(local.service)

    def _fill(self, local: LocalMount, choice: Choice, mount: objects_pb2.Mount) -> PackedFiles | None:
        """Points `mount` at the path's volume. Returns its initial content, or None if the content is left alone."""
        mount.source = self._volume(local)
        if choice is Choice.SEED:
            packed = self._pack(local)
            self._app.volumes[mount.source].seeded = True
            self._result.seeds[mount.source] = packed
        elif self._is_file(local):
            packed = pack_empty_file(local.path.name)
        elif self._known.get(mount.source):  # it was seeded until now, and an empty seed would delete its files
            return None
        else:
            packed = pack_empty_folder(self._mount_points(local))
        self._attach(mount, packed, local.written)
        mount.subpath, mount.no_copy = packed.file, choice is Choice.SEED or bool(packed.file)
        return packed

    def _attach(self, mount: objects_pb2.Mount, packed: PackedFiles, written: str) -> None:
        if packed not in self._result.packed:
            self._result.packed.append(packed)
        self._result.uploads[packed.digest] = packed
        mount.shipped.CopyFrom(packed.shipped(written))

    def _ship(self, local: LocalMount, mount: objects_pb2.Mount) -> str:
        missing = self._there[local.path] is _PathState.MISSING and local.choice is None
        packed = pack_empty_folder(self._mount_points(local)) if missing else self._pack(local)
        mount.kind = objects_pb2.Mount.KIND_SHIPPED
        mount.source = ""
        self._attach(mount, packed, local.written)
        if missing:
            self._warn_missing(local, mount)
            return "an empty folder (there is none here)"
        copy = "" if local.read_only else "; each task has a copy of its own to write to"
        left_out = f"; {', '.join(packed.left_out[:MOUNTS_SHOWN])} left out" if packed.left_out else ""
        return f"deployed with the app ({_extent(packed)}){copy}{left_out}"

    def _pack(self, local: LocalMount) -> PackedFiles:
        if local.path not in self._packed:
            self._boundary.check(local.path, local.key)
            self._packed[local.path] = pack(local.path, local.written, mount_points=self._mount_points(local))
            self._result.packed.append(self._packed[local.path])
        return self._packed[local.path]

    def _is_file(self, local: LocalMount) -> bool:
        """Returns whether the path is a file, or is missing now but was a file in an earlier deploy."""
        there = self._there[local.path]
        if there is _PathState.MISSING:
            return volume_name(local.path, local.written, self._project, file=True) in self._known
        return there in (_PathState.FILE, _PathState.EMPTY_FILE)

    def _volume(self, local: LocalMount) -> str:
        name = self._name(local)
        if name in self._own:
            raise CannotPack(f"the volume of {local.written} would be called {name}, as another one in the file is")
        self._app.volumes[name].SetInParent()
        return name

    def _name(self, local: LocalMount) -> str:
        """Returns the name of the volume that replaces the path."""
        return volume_name(local.path, local.written, self._project, file=self._is_file(local))

    def _too_much(self) -> Iterator[str]:
        packed = self._result.uploads.values()
        size_bytes = sum(upload.size_bytes for upload in packed)
        file_count = sum(upload.file_count for upload in packed)
        if size_bytes <= APP_BYTES_MAX and file_count <= APP_FILES_MAX:
            return
        largest = sorted(packed, key=lambda upload: (upload.size_bytes, upload.file_count), reverse=True)[:MOUNTS_SHOWN]
        names = {
            digest: mount.shipped.source
            for service in self._app.services.values()
            for mount in service.container.mounts
            for digest in [mount.shipped.digest]
        }
        parts = ", ".join(f"{names.get(upload.digest, '')} {_extent(upload)}" for upload in largest)
        yield (
            f"{humanize.size(size_bytes)} in {file_count} files are too much for a deploy; the maximum is "
            f"{humanize.size(APP_BYTES_MAX)} in {APP_FILES_MAX} files (largest: {parts}); {_REMEDY}"
        )


_BEGINS_EMPTY = "say `x-fairway: {mounts: {TARGET: data}}` for a volume that begins empty"
_REMEDY = f"build them into the image, or {_BEGINS_EMPTY} and fill it with `fairway cp`"


def _refusal(local: LocalMount, error: Exception) -> str:
    message = f"{local.written}: {error.strerror or error}" if isinstance(error, OSError) else str(error)
    if isinstance(error, TooLarge):
        message += f"; {_REMEDY}"
    elif isinstance(error, NotReadable):
        message += f"; run the command as a user who can read it, or {_BEGINS_EMPTY}"
    return f"{local.key}: {message}"


def _like_file(path: str) -> bool:
    """Returns whether the name looks like a file's, such as nginx.conf or Caddyfile."""
    return bool(Path(path).suffix) or path.endswith("file")


def _path_state(path: Path) -> _PathState:
    try:
        info = path.stat()
    except OSError:
        return _PathState.MISSING
    if not stat.S_ISDIR(info.st_mode):
        return _PathState.EMPTY_FILE if stat.S_ISREG(info.st_mode) and not info.st_size else _PathState.FILE
    try:
        with os.scandir(path) as entries:
            return _PathState.FOLDER if any(True for _ in entries) else _PathState.EMPTY_FOLDER
    except OSError:
        return _PathState.FOLDER  # packing reports that it is unreadable


def _extent(packed: PackedFiles) -> str:
    return f"{humanize.plural(packed.file_count, 'file')}, {humanize.size(packed.size_bytes)}"
