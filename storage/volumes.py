"""Volumes as local folders: FOLDER/<volume id>/data, with volume.json beside it saying whose it is."""

from __future__ import annotations

import dataclasses
import errno
import json
import logging
import os
import re
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass
from functools import partial
from pathlib import Path

import trio

from proto.objects_pb2 import Mount
from proto.process import durable
from proto.process.umask import usual_umask
from proto.shipped_pb2 import KeptFile, ShippedFiles, ShippedTree
from storage import erase, following, initial_files, mount_plan, population, volume_import
from storage.beneath import opened_folder
from storage.bind_mounts import HARMLESS, CheckedSource, allowed_source, is_docker_socket, is_harmless
from storage.errors import InvalidMount, NoSpace, NotAllowed, NotFound, StorageFailure
from storage.mount_plan import BindNeed, Need, RemoteNeed, ShippedNeed, TmpfsNeed
from storage.mount_sources import checked_folder, checked_source
from storage.remote_mounts import mount_remote, restrictions, unmount_remotes
from storage.trash import DESCRIPTION
from storage.trees import is_empty
from storage.unchanged import Unchanged

log = logging.getLogger(__name__)

_ID = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,127}")
_REMOTE = ".remote"
REMOTE_S_MAX = 30.0


@dataclass(frozen=True)
class LocalVolume:
    id: str
    app: str
    name: str  # within the app; "" for an anonymous one
    task_id: str = ""  # of an anonymous one: the task that has it, or had it last


@dataclass(frozen=True)
class PreparedMount:
    """Ready to be mounted; the daemon turns it into the runtime's own words."""

    target: str
    source: Path | None  # None: a tmpfs
    read_only: bool = False
    tmpfs_size_bytes: int = 0
    tmpfs_mode: int = 0
    # The volume is empty: give it what the image has at `target` (storage.population.populate).
    wants_image_content: bool = False
    # (device, inode) of what was checked, to be compared with what the container has got.
    identity: tuple[int, int] | None = None
    exposed: bool = False  # tasks or users of the host could put something else at `source`
    propagation: str = ""  # of a path of the host
    tmpfs_options: tuple[str, ...] = ()
    flags: tuple[str, ...] = ()  # of mount(8), that it must keep in the container


@dataclass(frozen=True)
class AllowedPaths:
    """Paths of this host that a task may mount, each with all below it."""

    writable: tuple[Path, ...] = ()
    read_only: tuple[Path, ...] = ()
    configured: bool = True  # those of the host's configuration too


class LocalVolumes:
    """Raises StorageFailure; every method is safe to repeat."""

    def __init__(self, folder: Path, allowed_bind_mounts: tuple[Path, ...] = ()) -> None:
        self._folder = folder
        self._allowed = allowed_bind_mounts
        self._making = trio.Lock()  # tasks that share a volume are prepared at once
        self._following = trio.Lock()  # the same
        self._looked = Unchanged()

    async def ensure(self, volume_id: str, app: str, name: str) -> Path:
        """Makes the volume where it is lacking; returns the folder that tasks mount."""
        return await self._ensure(LocalVolume(volume_id, app, name))

    def path(self, volume_id: str) -> Path:
        """Where the volume's data is, if it exists; raises InvalidMount on an id that is none."""
        if not _ID.fullmatch(volume_id):
            raise InvalidMount(f"{volume_id!r} is no id of a volume")
        return self._folder / volume_id / "data"

    async def compare(self, volume_id: str, tree: ShippedTree) -> Sequence[KeptFile]:
        """What a volume would keep if its project's files were these. Raises InvalidMount, OSError."""
        async with self._following:
            return await trio.to_thread.run_sync(following.compare, self.path(volume_id), tree)

    async def unchanged(self, volume_ids: Iterable[str]) -> Sequence[str]:
        """Those of the volumes that have nothing but what they began with."""
        paths = {self.path(volume_id): volume_id for volume_id in volume_ids}
        async with self._following:
            return await trio.to_thread.run_sync(lambda: [paths[path] for path in paths if self._looked.look(path)])

    async def remove(self, volume_id: str) -> None:
        """Removes the volume and its data; harmless where it is gone."""
        await trio.to_thread.run_sync(erase.discarded, self.path(volume_id).parent)

    async def release(self, task_id: str) -> None:
        """Unmounts the network volumes of a task that has ended."""
        await trio.to_thread.run_sync(unmount_remotes, self._folder / _REMOTE, task_id)

    def forget_imports(self) -> None:
        """Sets aside what imports left that a stop of the daemon has interrupted; `list` removes it for good."""
        try:
            for left in [*self._folder.glob(f"*/{volume_import.BESIDE}")]:
                volume_import.recover(left.with_name("data"))
                volume_import.trash_replaced(left.with_name("data"))
                with suppress(FileNotFoundError):
                    left.replace(self._folder / f"{erase.REMOVING}import-{left.parent.name}")
        except OSError as error:  # a disk that fails must not keep fairwayd from starting
            log.warning("what broken imports left below %s stays: %s", self._folder, error)

    async def list(self, named: bool = True) -> Sequence[LocalVolume]:
        """All volumes here, by id; what an interrupted removal left is removed for good."""
        async with self._making:
            found, left = await trio.to_thread.run_sync(_list_folder, self._folder, named)
        for folder in left:  # with much data in it this takes long, and nobody waits for it to make a volume
            await trio.to_thread.run_sync(erase.scratch, folder)
        return found

    async def prepare(
        self,
        task_id: str,
        app: str,
        needs: Sequence[Need],
        volume_ids: Mapping[str, str],
        allowed: AllowedPaths = AllowedPaths(),
        files: Mapping[str, Path] | None = None,
        anonymous_ids: Mapping[str, str] | None = None,
        opened: Mapping[str, Path] | None = None,
        subpaths: Mapping[str, Collection[str]] | None = None,
    ) -> Sequence[PreparedMount]:
        """Makes ready what `mount_plan.plan` asks for; `volume_ids`: name within the app -> id; `files`: digest of a
        project's files -> where they are unpacked; `anonymous_ids`: mount point -> id of an anonymous volume
        that the task takes over; `opened`: name -> data of the volumes that a driver has mounted;
        `subpaths`: volume id -> the parts of it that other tasks mount.

        Raises NotAllowed, NotFound, InvalidMount or NoSpace; volumes made before that stay.
        """
        prepared = []
        for need in needs:
            if isinstance(need, TmpfsNeed):
                prepared.append(
                    PreparedMount(
                        need.target, None, need.read_only, need.size_bytes, need.mode, tmpfs_options=need.options
                    )
                )
            elif isinstance(need, RemoteNeed):
                path = await self._remote(task_id, need)
                prepared.append(PreparedMount(need.target, path, need.read_only, flags=restrictions(need)))
            elif isinstance(need, BindNeed):
                mount = await trio.to_thread.run_sync(self._bind, need, allowed)
                prepared += [mount] if mount is not None else []
            elif isinstance(need, ShippedNeed):
                path = (await trio.to_thread.run_sync(checked_folder, (files or {})[need.digest])).path
                if not need.read_only:
                    copy_id = (anonymous_ids or {}).get(need.target) or mount_plan.anonymous_id(task_id, need.target)
                    path = await self._own_copy(LocalVolume(copy_id, app, "", task_id), need, path)
                prepared.append(await trio.to_thread.run_sync(_project_mount, path, need))
            else:
                volume = self._volume(task_id, app, need, volume_ids, (anonymous_ids or {}).get(need.target, ""))
                path = (opened or {}).get(need.name) or await self._ensure(volume)
                await trio.to_thread.run_sync(checked_folder, path)  # before anything is written there
                await trio.to_thread.run_sync(population.finish, path)
                if need.digest:
                    mounted = (subpaths or {}).get(volume.id, ())
                    await self._follow(volume, path, (files or {})[need.digest], need.digest, mounted)
                prepared.append(await trio.to_thread.run_sync(_volume_mount, path, need))
        return prepared

    async def _remote(self, task_id: str, need: RemoteNeed) -> Path:
        with trio.move_on_after(REMOTE_S_MAX):
            mount = partial(mount_remote, self._folder / _REMOTE, task_id, need)
            return await trio.to_thread.run_sync(mount, abandon_on_cancel=True)
        raise StorageFailure(f"mount {need.target}: {need.source} did not answer within {REMOTE_S_MAX:.0f} s")

    def _bind(self, need: BindNeed, allowed: AllowedPaths) -> PreparedMount | None:
        """None: what a task is to run without, as /etc/timezone on a host that has none: the image's own stays."""
        writable = (*(self._allowed if allowed.configured else ()), *allowed.writable)
        read_only = (*map(Path, HARMLESS), *allowed.read_only)
        harmless = is_harmless(need.source)
        try:
            source = allowed_source(need.source, writable, read_only, create=need.create and not harmless)
        except (NotFound, NotAllowed):
            if not harmless and not is_docker_socket(need.source):
                raise
            log.warning("%s is not for tasks of this host: one has what its image has there", need.source)
            return None
        return PreparedMount(
            need.target,
            source.path,
            need.read_only or source.read_only,
            identity=(source.device, source.inode),
            exposed=True,
            propagation=need.propagation,
        )

    async def _own_copy(self, volume: LocalVolume, need: ShippedNeed, files: Path) -> Path:
        path = await self._ensure(volume)
        if await trio.to_thread.run_sync(population.populate, path, files.parent, files.name):
            await trio.to_thread.run_sync(initial_files.note, path, need.digest)
        return path

    async def create_from(self, volume: LocalVolume, folder: Path) -> None:
        """Creates a volume with a copy of the folder, unless it has files already."""
        await trio.to_thread.run_sync(population.populate, await self._ensure(volume), folder, "/")

    def own_copies(self, task_id: str, mounts: Iterable[Mount]) -> Sequence[tuple[ShippedFiles, Path]]:
        """Files of its project that a task may write to, and where its copies of them are."""
        return [
            (mount.shipped, self.path(mount_plan.anonymous_id(task_id, mount.target)))
            for mount in mounts
            if mount.kind == Mount.Kind.KIND_SHIPPED and not mount.read_only
        ]

    async def _follow(self, volume: LocalVolume, path: Path, files: Path, digest: str, mounted: Iterable[str]) -> None:
        async with self._following:
            kept = await trio.to_thread.run_sync(following.follow, path, files, digest, [*map(os.fsencode, mounted)])
        if kept:
            names = following.names_of(kept)
            log.warning("volume %s of app %s keeps what the app has changed: %s", volume.name, volume.app, names)

    def _volume(
        self, task_id: str, app: str, need: mount_plan.VolumeNeed, volume_ids: Mapping[str, str], taken_id: str
    ) -> LocalVolume:
        if not need.name:
            return LocalVolume(taken_id or mount_plan.anonymous_id(task_id, need.target), app, "", task_id)
        volume_id = volume_ids.get(need.name)
        if volume_id is None:
            raise NotFound(f"mount {need.target}: app {app} has no volume {need.name!r} on this host")
        return LocalVolume(volume_id, app, need.name)

    async def _ensure(self, volume: LocalVolume) -> Path:
        path = self.path(volume.id)
        try:
            async with self._making:
                await trio.to_thread.run_sync(_make_folder, path, volume)
        except OSError as error:
            if error.errno in (errno.ENOSPC, errno.EDQUOT):
                raise NoSpace(f"volume {volume.name or volume.id}: the disk is full") from None
            raise StorageFailure(f"volume {volume.name or volume.id} cannot be made: {error}") from None
        return path


@usual_umask()
def _make_folder(path: Path, volume: LocalVolume) -> None:
    if path.is_dir():
        if read_description(path.parent) != volume:
            with suppress(OSError):  # a full disk must not keep a task from its data
                describe_folder(path.parent, volume)
        return
    durable.make_folder(path.parent)
    path.parent.parent.chmod(0o711)  # tasks' users pass through, nobody lists
    describe_folder(path.parent, volume)
    durable.make_folder(path, 0o755)


def describe_folder(folder: Path, volume: LocalVolume) -> None:
    durable.write(folder / DESCRIPTION, f"{json.dumps(asdict(volume))}\n".encode())


def read_description(folder: Path) -> LocalVolume | None:
    try:
        return LocalVolume(**json.loads((folder / DESCRIPTION).read_text()))
    except (OSError, ValueError, TypeError):
        return None


def _list_folder(folder: Path, named: bool) -> tuple[Sequence[LocalVolume], Sequence[Path]]:
    """The volumes, and the folders that an interrupted removal left."""
    if not folder.is_dir():
        return [], []
    found, left = [], []
    # Only the ids of volumes that began as anonymous ones have a dash.
    for entry in (folder / name for name in sorted(os.listdir(folder)) if named or "-" in name):  # noqa: PTH208
        if entry.name.startswith(erase.REMOVING):
            left.append(entry)
        if entry.name.startswith("."):
            continue
        if (volume := read_description(entry)) is None:
            log.warning("%s is no volume: its %s cannot be read", entry, DESCRIPTION)
        else:
            found.append(dataclasses.replace(volume, id=entry.name))
    return found, left


def _volume_mount(path: Path, need: mount_plan.VolumeNeed) -> PreparedMount:
    if need.make_subpath:
        _make_within(path, need)
    if need.subpath:  # what tasks have put there may be a link: it must not lead out, now or when it is mounted
        return _mount_of(_within(path, need), need, exposed=True)
    empty = is_empty(path)
    population.finish(path)  # after the look: what that has seen may be the first part of an image's files
    return _mount_of(checked_folder(path), need, wants_image_content=empty and not need.no_copy)


def _project_mount(path: Path, need: ShippedNeed) -> PreparedMount:
    names = (path.name, need.file) if need.file else (path.name,)
    return _mount_of(checked_source(path.parent, *names, file=bool(need.file)), need)


def _mount_of(
    source: CheckedSource,
    need: mount_plan.VolumeNeed | ShippedNeed,
    wants_image_content: bool = False,
    exposed: bool = False,
) -> PreparedMount:
    return PreparedMount(
        need.target,
        source.path,
        need.read_only,
        wants_image_content=wants_image_content,
        identity=(source.device, source.inode),
        exposed=exposed,
    )


def _within(path: Path, need: mount_plan.VolumeNeed) -> CheckedSource:
    try:
        top = path.parent.resolve() / path.name
        found = allowed_source(str(top / need.subpath), (top,))
        if not found.path.is_relative_to(top):  # the volume's folder has become a link since it was checked
            raise NotFound(str(found.path))
        return found
    except (NotAllowed, NotFound):
        raise NotFound(
            f"mount {need.target}: volume {need.name} has no {need.subpath!r} within it; make it there first"
        ) from None


@usual_umask()
def _make_within(path: Path, need: mount_plan.VolumeNeed) -> None:
    """Missing folders on the way to the subpath, with the owner of what they are in. Links are not followed."""
    root = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC)
    parts = [os.fsencode(part) for part in need.subpath.split("/")]
    try:
        for count, part in enumerate(parts):
            with opened_folder(root, parts[:count]) as folder, suppress(FileExistsError):
                os.mkdir(part, 0o755, dir_fd=folder)
                info = os.fstat(folder)
                os.chown(part, info.st_uid, info.st_gid, dir_fd=folder, follow_symlinks=False)
                durable.sync(Path(f"/proc/self/fd/{folder}"))
    except NotADirectoryError:
        raise NotFound(f"mount {need.target}: {need.subpath!r} in volume {need.name} leads through a file") from None
    finally:
        os.close(root)
