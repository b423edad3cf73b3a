"""Turns each mount of a local path into files shipped with the deploy, a seeded volume or an empty volume.

Shipped files are uploaded and copied to every host that runs the service. A seeded volume starts with the local files
as its content.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path, PurePosixPath

from cli.boundary import Boundary
from cli.printing import humanize
from cli.shipping import seed_messages
from cli.shipping.earlier_mounts import Deployed, earlier_mounts
from cli.shipping.layout import layout_of
from cli.shipping.modes import Choice, LocalMount, MountModes, PathState
from cli.shipping.owners import owner_for, owner_of_empty
from cli.shipping.packing import PackedFiles, TooLarge, pack, pack_empty_file, pack_empty_folder
from cli.shipping.scanning import CannotPack, NotReadable
from cli.shipping.seeding import Seed, SeededFolder, Seeder, TooManyFiles
from proto import control_pb2, objects_pb2
from proto.formats.shipped_files import APP_BYTES_MAX, APP_FILES_MAX
from spec.formatting import names_text

MOUNTS_SHOWN = 3
SERVICES_SHOWN = 4


@dataclass(frozen=True)
class LocalProject:
    """Holds what the mounts of a whole project are resolved from."""

    spec: control_pb2.AppSpec
    mounts: Sequence[LocalMount]
    folder: Path
    boundary: Boundary


@dataclass
class ResolvedMounts:
    """Holds the uploads and messages for mounts that are already resolved in the AppSpec. Use it in a `with`."""

    uploads: dict[str, PackedFiles] = field(default_factory=dict)  # digest -> files that the cluster must have
    seeds: dict[str, Seed] = field(default_factory=dict)  # by volume
    lines: list[str] = field(default_factory=list)  # a description of each mount, for the user
    warnings: list[str] = field(default_factory=list)
    packed: list[PackedFiles] = field(default_factory=list)  # all archives, to be closed on exit

    def __enter__(self) -> ResolvedMounts:
        return self

    def __exit__(self, *_: object) -> None:
        for packed_files in self.packed:
            packed_files.close()


class ShippingRefused(Exception):
    """Reports the mounts that cannot be resolved, one per line."""


def resolve_mounts(
    app: control_pb2.AppSpec,
    mounts: Sequence[LocalMount],
    project: Path,
    existing_volumes: Mapping[str, bool],
    boundary: Boundary | None = None,
    deployed: Deployed | None = None,
    whole_app: control_pb2.AppSpec | None = None,
) -> ResolvedMounts:
    """Resolves the local mounts in `app`, and adds the volumes they need.

    `project` is the folder of the first Compose file. `existing_volumes` maps the app's volumes to whether they were
    seeded from project files: a data volume stays one, whatever the local folder contains now. `boundary` checks the
    paths that are packed. `deployed` is None for an older cluster. If `app` has only some services, `mounts` and
    `whole_app` still have all, since a path becomes the same volume in every deploy. Raises ShippingRefused.
    """
    boundary = boundary or Boundary({})
    return _MountResolver(app, whole_app or app, mounts, project, existing_volumes, boundary, deployed).resolve()


def unmounted_volumes(app: control_pb2.AppSpec) -> list[str]:
    """Returns the volumes with x-fairway.backup that no service mounts."""
    mounts = (mount for service in app.services.values() for mount in service.container.mounts)
    mounted_names = {mount.source for mount in mounts if mount.kind == objects_pb2.Mount.KIND_VOLUME}
    return sorted(
        name
        for name, volume in app.volumes.items()
        if volume.HasField("backup") and not volume.live_path and name not in mounted_names
    )


_NOT_SENT_NOTES = {
    PathState.MISSING: " (there is no such folder here)",
    PathState.FOLDER: " (what is in it here stays here); `fairway cp` copies files in and out",
}


class _MountResolver:
    def __init__(
        self,
        app: control_pb2.AppSpec,
        whole_app: control_pb2.AppSpec,
        mounts: Sequence[LocalMount],
        project: Path,
        existing_volumes: Mapping[str, bool],
        boundary: Boundary,
        deployed: Deployed | None,
    ) -> None:
        earlier = earlier_mounts(mounts, project, existing_volumes, deployed) if deployed else ()
        unmounted = deployed.unmounted if deployed else ()
        self._modes = MountModes(whole_app, mounts, project, existing_volumes, unmounted, earlier)
        self._deployed = deployed
        self._seeder = Seeder(project, deployed.ask) if deployed is not None else None
        self._boundary = boundary
        self._app = app
        self._existing_volumes = existing_volumes
        self._mounts = mounts
        self._backup_only_volumes = unmounted_volumes(app)  # declared only to schedule backups of a path's volume
        self._defined_volumes = {*app.volumes} - {*self._backup_only_volumes}  # names that the file itself defines
        self._packed_by_path: dict[Path, PackedFiles] = {}
        self._missing_files: dict[str, list[str]] = {}  # missing file -> services that mount it
        self._cut_off: set[str] = set()  # writable folders that this deploy replaces with a new volume
        self._result = ResolvedMounts()

    def resolve(self) -> ResolvedMounts:
        problems = []
        services = defaultdict[str, list[str]](list)  # grouped by the description of their mount
        for local_mount in (mount for mount in self._mounts if mount.service in self._app.services):
            mount = self._app.services[local_mount.service].container.mounts[local_mount.index]
            try:
                description = self._apply(local_mount, mount)
                description += "".join(self._mount_nested(local_mount, mount))
            except (CannotPack, OSError) as error:
                problems.append(_refusal(local_mount, error))
            else:
                services[f"{local_mount.written} at {mount.target}: {description}"].append(local_mount.service)
        for description, names in services.items():
            more_text = f" and {len(names) - SERVICES_SHOWN} more" if len(names) > SERVICES_SHOWN else ""
            self._result.lines.append(f"{', '.join(names[:SERVICES_SHOWN])}{more_text}: {description}")
        if cut_off := sorted(self._cut_off - self._missing_files.keys()):
            self._result.warnings.append(_not_live_warning(cut_off))
        for written_path, names in self._missing_files.items():
            verb = "finds" if len(names) == 1 else "find"
            consequence = f"{names_text(names, 'services')} {verb} an empty folder"
            self._result.warnings.append(f"there is no {written_path} here: {consequence}")
        for name in (volume for volume in unmounted_volumes(self._app) if volume in self._backup_only_volumes):
            del self._app.volumes[name]
            reason = "its path is deployed with the app, or lies in the volume of a folder above"
            self._result.warnings.append(f"x-fairway.backup of volume {name} has no effect: {reason}")
        problems.extend(self._limit_errors())
        if problems:
            self._result.__exit__()
            raise ShippingRefused("\n".join(dict.fromkeys(problems)))
        return self._result

    def _mount_nested(self, outer: LocalMount, mount: objects_pb2.Mount) -> Iterator[str]:
        """Mounts the volumes of nested paths inside an outer mount, and yields a description of each.

        This lets a service that mounts the parent folder, such as a backup job, see what is written to them.
        """
        mounts = self._app.services[outer.service].container.mounts
        existing_targets = [PurePosixPath(other.target) for other in mounts]
        if outer.choice is None:
            for path, inner in sorted(self._modes.nested.get(outer.path, {}).items()):
                target = (outer_target := PurePosixPath(mount.target)).joinpath(*path.parts)
                is_hidden = any(
                    target.is_relative_to(other) and outer_target in other.parents for other in existing_targets
                )
                if not is_hidden and (inner.path.exists() or not self._modes.is_file(inner)):
                    nested_mount = mounts.add(
                        kind=objects_pb2.Mount.KIND_VOLUME, target=str(target), read_only=mount.read_only
                    )
                    if not self._use_part(inner, nested_mount):
                        self._use_volume(inner, nested_mount)
                    yield f"; {path.as_posix()} is volume {nested_mount.source}"

    def _apply(self, local_mount: LocalMount, mount: objects_pb2.Mount) -> str:
        """Resolves one mount and returns its description."""
        mount.CopyFrom(objects_pb2.Mount(target=mount.target, read_only=mount.read_only))  # drop bind-only fields
        if self._modes.choice_of(local_mount) is Choice.SHIP:
            return self._ship(local_mount, mount)
        mount.kind = objects_pb2.Mount.KIND_VOLUME
        if self._use_part(local_mount, mount):
            return f"{mount.subpath} in volume {mount.source}"
        self._use_volume(local_mount, mount)
        is_plain_folder = local_mount.choice is None and not self._modes.is_file(local_mount)
        if is_plain_folder and not local_mount.read_only and mount.source not in self._existing_volumes:
            self._cut_off.add(local_mount.written)
        if (seed := self._result.seeds.get(mount.source)) is not None:
            is_new = seed.record is None and not local_mount.read_only and seed.imported is None and not seed.problems
            return seed_messages.description(seed) + "; with :ro it goes to every host" * is_new
        if self._modes.is_file(local_mount):
            return f"data, a file in volume {mount.source}"
        self._warn_missing(local_mount, mount)
        return f"data, in volume {mount.source}{_NOT_SENT_NOTES.get(self._modes.states[local_mount.path], '')}"

    def _warn_missing(self, local_mount: LocalMount, mount: objects_pb2.Mount) -> None:
        """Records a warning if the path is missing and its name looks like a file's."""
        if (
            self._modes.states[local_mount.path] is PathState.MISSING
            and _looks_like_file(local_mount.written)
            and _looks_like_file(mount.target)
        ):
            self._missing_files.setdefault(local_mount.written, []).append(local_mount.service)

    def _use_part(self, local_mount: LocalMount, mount: objects_pb2.Mount) -> bool:
        """Points `mount` into the volume of a folder above the path. Returns False if the path has its own."""
        if (parent_mount := self._modes.containing_mount(local_mount)) is not None:
            self._use_volume(parent_mount, mount)
            mount.subpath = local_mount.path.relative_to(parent_mount.path).as_posix()
            mount.make_subpath = True
        return parent_mount is not None

    def _use_volume(self, local_mount: LocalMount, mount: objects_pb2.Mount) -> None:
        """Points `mount` at the path's volume, with the files that it starts with and follows."""
        mount.source = self._declare_volume(local_mount)
        is_file = self._modes.is_file(local_mount)
        if (seed := self._seed(local_mount, mount.source)) is not None:
            self._app.volumes[mount.source].seeded = True
            files, owner = seed.shipped, seed.owner
        elif is_file or not self._existing_volumes.get(mount.source):
            empty = (
                pack_empty_file(local_mount.path.name)
                if is_file
                else pack_empty_folder(self._modes.mount_points(local_mount))
            )
            files, owner = self._upload(empty).shipped(""), owner_of_empty(local_mount.path)
        else:
            return  # the volume was seeded until now, and seeding it with nothing would delete its files
        mount.subpath = local_mount.path.name if is_file else ""
        mount.no_copy = is_file or (seed is not None and files is not None)
        if files is not None:
            mount.shipped.CopyFrom(files)
            mount.shipped.source = local_mount.written
        if files is not None and self._deployed is not None:
            containers = (view.container for view in self._modes.views_of(local_mount))
            if (owner := owner_for(containers, self._deployed.files.get(mount.source, ()), owner)) is not None:
                mount.shipped.owner.CopyFrom(owner)

    def _seed(self, local_mount: LocalMount, volume: str) -> Seed | None:
        """Plans the files of a volume that follows the path. Returns None for any other volume."""
        if volume in self._result.seeds:
            return self._result.seeds[volume]
        choices = {mount.choice for mount in self._modes.by_path[local_mount.path]}
        has_files = self._modes.states[local_mount.path] in (PathState.FOLDER, PathState.FILE)
        if self._seeder is not None and self._existing_volumes.get(volume) and not has_files and choices == {None}:
            seed = self._seeder.plan_without_files(self._seeded_folder(local_mount, volume))
        elif self._modes.choice_of(local_mount) is not Choice.SEED:
            if (first_files := self._first_files(local_mount, volume)) is None:
                return None
            seed = first_files
        elif self._seeder is not None:
            self._boundary.check(local_mount.path, local_mount.key)
            seed = self._seeder.plan(self._seeded_folder(local_mount, volume))
        else:
            packed_files = self._pack(local_mount)
            seed = Seed(self._seeded_folder(local_mount, volume), packed_files.shipped(""), packed_files)
        if seed.packed is not None:
            self._upload(seed.packed)
        return self._result.seeds.setdefault(volume, seed)

    def _first_files(self, local_mount: LocalMount, volume: str) -> Seed | None:
        """Plans for a volume that began empty. It follows its folder from the first deploy that has a file for it."""
        if self._seeder is None or not self._modes.began_empty(local_mount):
            return None
        if not self._boundary.allows(local_mount.path):
            return None
        is_read_only = all(mount.read_only for mount in self._modes.by_path[local_mount.path])
        try:
            return self._seeder.plan_first_files(self._seeded_folder(local_mount, volume), is_read_only)
        except (CannotPack, OSError) as error:  # such as what a local database has left there
            if (warning := f"{error}, so volume {volume} gets none of it") not in self._result.warnings:
                self._result.warnings.append(warning)
            return None

    def _seeded_folder(self, local_mount: LocalMount, volume: str) -> SeededFolder:
        views = self._modes.views_of(local_mount)
        return SeededFolder(
            volume,
            local_mount.path,
            local_mount.written,
            views,
            [self._modes.specs[service] for service in sorted({view.service for view in views})],
            any(mount.choice is Choice.SEED for mount in self._modes.by_path[local_mount.path]),
            self._modes.mount_points(local_mount),
            self._deployed.files.get(volume, ()) if self._deployed is not None else (),
        )

    def _upload(self, packed_files: PackedFiles) -> PackedFiles:
        if packed_files not in self._result.packed:
            self._result.packed.append(packed_files)
        self._result.uploads[packed_files.digest] = packed_files
        return packed_files

    def _ship(self, local_mount: LocalMount, mount: objects_pb2.Mount) -> str:
        is_missing = self._modes.states[local_mount.path] is PathState.MISSING and local_mount.choice is None
        packed_files = (
            pack_empty_folder(self._modes.mount_points(local_mount)) if is_missing else self._pack(local_mount)
        )
        mount.kind = objects_pb2.Mount.KIND_SHIPPED
        mount.source = ""
        mount.shipped.CopyFrom(self._upload(packed_files).shipped(local_mount.written))
        if is_missing:
            self._warn_missing(local_mount, mount)
            return "an empty folder (there is none here)"
        copy_note = "" if local_mount.read_only else "; each task has a copy of its own to write to"
        left_out_note = f"; {', '.join(packed_files.left_out[:MOUNTS_SHOWN])} left out" if packed_files.left_out else ""
        return f"deployed with the app ({_size_text(packed_files)}){copy_note}{left_out_note}"

    def _pack(self, local_mount: LocalMount) -> PackedFiles:
        if local_mount.path not in self._packed_by_path:
            self._boundary.check(local_mount.path, local_mount.key)
            self._packed_by_path[local_mount.path] = pack(
                local_mount.path,
                local_mount.written,
                mount_points=self._modes.mount_points(local_mount),
                hidden={*layout_of(self._modes.views_of(local_mount)).hidden},
            )
            self._result.packed.append(self._packed_by_path[local_mount.path])
        return self._packed_by_path[local_mount.path]

    def _declare_volume(self, local_mount: LocalMount) -> str:
        name = self._modes.volume_name(local_mount)
        if name in self._defined_volumes:
            raise CannotPack(
                f"the volume of {local_mount.written} would be called {name}, as another one in the file is"
            )
        self._app.volumes[name].SetInParent()
        return name

    def _limit_errors(self) -> Iterator[str]:
        uploads = self._result.uploads.values()
        size_bytes = sum(upload.size_bytes for upload in uploads)
        file_count = sum(upload.file_count for upload in uploads)
        if size_bytes <= APP_BYTES_MAX and file_count <= APP_FILES_MAX:
            return
        largest_uploads = sorted(uploads, key=lambda upload: (upload.size_bytes, upload.file_count), reverse=True)[
            :MOUNTS_SHOWN
        ]
        names = {
            digest: mount.shipped.source
            for service in self._app.services.values()
            for mount in service.container.mounts
            for digest in [mount.shipped.digest]
        }
        largest_text = ", ".join(f"{names.get(upload.digest, '')} {_size_text(upload)}" for upload in largest_uploads)
        yield (
            f"{humanize.size(size_bytes)} in {file_count} files are too much for a deploy; the maximum is "
            f"{humanize.size(APP_BYTES_MAX)} in {APP_FILES_MAX} files (largest: {largest_text}); {_REMEDY}"
        )


_BEGINS_EMPTY = "say `x-fairway: {mounts: {TARGET: data}}` for a volume that begins empty"
_REMEDY = f"build them into the image, or {_BEGINS_EMPTY} and fill it with `fairway cp`"


def _not_live_warning(paths: Sequence[str]) -> str:
    return (
        f"{names_text(paths, 'folders')} {'is' if len(paths) == 1 else 'are'} not live: what tasks write does not "
        "appear here, and they see new files only after a deploy. For a live folder, deploy on the host with "
        "--live-folders, or write an absolute path and use `fairway allow mount`"
    )


def _refusal(local_mount: LocalMount, error: Exception) -> str:
    message = f"{local_mount.written}: {error.strerror or error}" if isinstance(error, OSError) else str(error)
    if isinstance(error, TooLarge):
        message += f"; {_REMEDY}"
    elif isinstance(error, TooManyFiles):
        message += f"; {_BEGINS_EMPTY}, and fill it with `fairway volume import`"
    elif isinstance(error, NotReadable):
        message += f"; run the command as a user who can read it, or {_BEGINS_EMPTY}"
    return f"{local_mount.key}: {message}"


def _looks_like_file(path: str) -> bool:
    """Returns whether the name looks like a file's, such as nginx.conf or Caddyfile."""
    return bool(Path(path).suffix) or path.endswith("file")


def _size_text(packed_files: PackedFiles) -> str:
    return seed_messages.size_text(packed_files.file_count, packed_files.size_bytes)
