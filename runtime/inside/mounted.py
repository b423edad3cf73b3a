"""Reaches what a running container has mounted, whatever has become of it on the host. All methods block."""

from __future__ import annotations

import contextlib
import os
import stat
from collections.abc import Iterator
from pathlib import Path

from runtime import cgroups
from runtime.in_root import open_in_root

DELETED_FILES_MAX = 10_000
_DELETED = " (deleted)"


class ContainerMounts:
    def __init__(self, groups: cgroups.Groups) -> None:
        self._groups = groups

    def process_ids(self, container_id: str) -> list[int]:
        return cgroups.process_ids(self._groups.of(container_id))

    def open_mount(self, container_id: str, target: str) -> int | None:
        """Returns a path descriptor of what is mounted at `target`, or None if the container does not run."""
        with contextlib.suppress(OSError):
            root = os.open(f"/proc/{self._init_pid(container_id)}/root", os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
            try:
                return open_in_root(root, target, os.O_PATH)
            finally:
                os.close(root)
        return None

    def open_deleted(self, container_id: str, mount: int) -> dict[str, int]:
        """Opens the deleted files of a mount that the container has open. The caller closes them.

        Each is keyed by its path below the mount. Of several with one path, the last modified is taken.
        """
        own_link = Path(f"/proc/self/fd/{mount}")
        top = Path(str(own_link.readlink()).removesuffix(_DELETED))
        mount_id = _mount_id(own_link)
        files: dict[str, int] = {}
        for link in (own_link, *self._descriptors(container_id)):
            with contextlib.suppress(OSError, ValueError):  # it was closed meanwhile
                if not _is_deleted_file(link.stat()) or _mount_id(link) != mount_id:
                    continue
                # The container may reuse its descriptor at any moment, so everything is checked again on our own.
                pinned = Path(f"/proc/self/fd/{os.open(link, os.O_PATH | os.O_CLOEXEC)}")
                try:
                    name = str(Path(str(pinned.readlink()).removesuffix(_DELETED)).relative_to(top))
                    if _is_deleted_file(info := pinned.stat()) and _mount_id(pinned) == mount_id:
                        _keep_newest(files, name, pinned, info)
                finally:
                    os.close(int(pinned.name))
        return files

    def _init_pid(self, container_id: str) -> int:
        return cgroups.init_pid(self._groups.of(container_id))

    def _descriptors(self, container_id: str) -> Iterator[Path]:
        for process_id in self.process_ids(container_id):
            with contextlib.suppress(OSError):
                yield from Path(f"/proc/{process_id}/fd").iterdir()


def _keep_newest(files: dict[str, int], name: str, file: Path, info: os.stat_result) -> None:
    if name in files and os.fstat(files[name]).st_mtime_ns < info.st_mtime_ns:
        os.close(files.pop(name))
    if name not in files and len(files) < DELETED_FILES_MAX:
        files[name] = os.open(file, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)


def _is_deleted_file(info: os.stat_result) -> bool:
    return stat.S_ISREG(info.st_mode) and not info.st_nlink


def _mount_id(link: Path) -> str:
    """Takes a link in /proc/PID/fd."""
    fields = (link.parent.with_name("fdinfo") / link.name).read_text().split()
    return fields[fields.index("mnt_id:") + 1]
