"""Accesses a running container's files without escaping its root."""

from __future__ import annotations

import os
import posixpath
import stat
from collections.abc import Generator, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from proto.formats.tar_in import Incoming, Unpacking
from proto.formats.tar_out import Packing
from proto.hands_pb2 import CopySource, CopyTarget
from proto.process.umask import usual_umask
from proto.rules.copy_rules import CopyRefused, DestinationState, ResolvedDestination, resolve_destination
from runtime.in_root import open_in_root
from runtime.inside.file_owner import creating_as
from runtime.oci.id_map import IdMap

LINKS_MAX = 40  # path_resolution(7)
# Virtual file systems, which are skipped when copying a folder, as in `docker cp`.
_VIRTUAL_FILE_SYSTEMS = frozenset(
    {"proc", "sysfs", "cgroup", "cgroup2", "devpts", "mqueue", "securityfs", "debugfs", "tracefs"}
)


@dataclass(frozen=True)
class ContainerFiles:
    """Packs and unpacks files under `root`, a descriptor of the container's root folder. Methods block."""

    root: int
    users: IdMap  # converts between the IDs in the container (`inside`) and those on the host (`outside`)
    groups: IdMap
    virtual_st_devs: frozenset[int]  # st_dev of the virtual file systems, which are skipped when a folder is copied

    def source(self, path: str, follow_link: bool) -> tuple[CopySource, Generator[bytes, None, None]]:
        """Returns a description of `path` and its archive, which must be exhausted or closed. Raises OSError."""
        absolute = _absolute(path)
        descriptor = open_in_root(self.root, absolute, os.O_PATH | (0 if follow_link else os.O_NOFOLLOW))
        info = os.fstat(descriptor)
        kind = stat.S_IFMT(info.st_mode)
        if kind not in (stat.S_IFREG, stat.S_IFDIR, stat.S_IFLNK):
            os.close(descriptor)
            raise CopyRefused(f"{path} is neither a file, a folder nor a link")
        name = posixpath.basename(posixpath.normpath(absolute)) or "root"
        packing = Packing(
            lambda user, group: (self.users.inside(user), self.groups.inside(group)), self.virtual_st_devs
        )
        return CopySource(name=name, folder=kind == stat.S_IFDIR), packing.pack(descriptor, name)

    def unpack(self, target: CopyTarget, incoming: Incoming) -> Unpacking:
        """Unpacks an archive at the target and returns the totals. Raises OSError or CopyRefused."""
        destination = self._destination(target)

        def open_folder(parts: Sequence[str]) -> int:
            path = posixpath.join(destination.folder, *parts)
            return open_in_root(self.root, path, os.O_RDONLY | os.O_DIRECTORY)

        def owner(user: int, group: int) -> tuple[int, int]:
            ids = (user, group) if target.keep_owner else (0, 0)
            return self.users.outside(ids[0]), self.groups.outside(ids[1])

        os.close(open_folder([]))
        unpacking = Unpacking(open_folder, owner, keep_special_bits=True)
        top_entry_name = target.source.name if target.HasField("source") else None
        with usual_umask(), creating_as(*owner(0, 0)):
            unpacking.unpack(incoming, top_entry_name, destination.name)
        return unpacking

    def _destination(self, target: CopyTarget) -> ResolvedDestination:
        """Returns the folder to unpack into, and the name that the archive's top entry gets there."""
        path, state = self._follow_links(_absolute(target.path))
        if not target.HasField("source"):
            if state is not DestinationState.FOLDER:
                raise CopyRefused(f"{target.path} is no folder; an archive is unpacked into one that exists")
            return ResolvedDestination(path, "")
        source = target.source
        return resolve_destination(path, state, source.name, source.folder, target.contents)

    def _follow_links(self, path: str) -> tuple[str, DestinationState]:
        """Follows symlinks in the last component, and returns the final path and its file type."""
        for _ in range(LINKS_MAX):
            try:
                descriptor = open_in_root(self.root, path, os.O_PATH | os.O_NOFOLLOW)
            except FileNotFoundError:
                return path, DestinationState.NOTHING
            try:
                mode = os.fstat(descriptor).st_mode
                if not stat.S_ISLNK(mode):
                    return path, DestinationState.FOLDER if stat.S_ISDIR(mode) else DestinationState.FILE
                path = posixpath.join(posixpath.dirname(path), os.readlink("", dir_fd=descriptor))
            finally:
                os.close(descriptor)
        raise CopyRefused(f"{path}: too many links lead to each other")


@contextmanager
def files_of(process_id: int) -> Iterator[ContainerFiles]:
    """Yields the files of the container with this main process. Raises OSError if it has exited."""
    proc = Path(f"/proc/{process_id}")
    root = os.open(proc / "root", os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        users = IdMap.of_process(process_id, "uid")
        groups = IdMap.of_process(process_id, "gid")
        yield ContainerFiles(root, users, groups, virtual_devices((proc / "mountinfo").read_text(errors="replace")))
    finally:
        os.close(root)


def virtual_devices(mountinfo: str) -> frozenset[int]:
    """Returns the st_dev of each virtual file system in /proc/PID/mountinfo (proc_pid_mountinfo(5))."""
    devices = set()
    for line in mountinfo.splitlines():
        before, _, after = line.partition(" - ")
        if after.split(" ", 1)[0] in _VIRTUAL_FILE_SYSTEMS:
            major, _, minor = before.split()[2].partition(":")
            devices.add(os.makedev(int(major), int(minor)))
    return frozenset(devices)


def _absolute(path: str) -> str:
    """Makes a path absolute from the root, as Docker does. Preserves a trailing "/" or "/."."""
    if "\0" in path:
        raise CopyRefused("a path has no NUL")
    return "/" + path.lstrip("/")
