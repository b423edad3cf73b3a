"""Reaches what a running container has mounted, whatever has become of it on the host. All methods block."""

from __future__ import annotations

import contextlib
import os
import stat
from collections.abc import Container, Iterator
from pathlib import Path

from runtime import cgroups
from runtime.in_root import open_in_root

_DELETED = " (deleted)"


class ContainerMounts:
    def __init__(self, groups: cgroups.Groups) -> None:
        self._groups = groups

    def process_ids(self, container_id: str) -> list[int]:
        return cgroups.process_ids(self._groups.of(container_id))

    def open_mount(self, container_id: str, target: str) -> int | None:
        """Returns a path descriptor of what is mounted at `target`, or None if the container does not run."""
        with contextlib.suppress(OSError):
            process_id = cgroups.init_pid(self._groups.of(container_id))
            root = os.open(f"/proc/{process_id}/root", os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
            try:
                return open_in_root(root, target, os.O_PATH)
            finally:
                os.close(root)
        return None

    def open_files(self, container_id: str, mount: int, seen: Container[int]) -> Iterator[tuple[str, int]]:
        """Yields the regular files of a mount that the container has open, deleted or not, except the inodes `seen`.

        Each comes with its path below the mount, and a path descriptor that the caller closes.
        """
        own_link = _link(mount)
        top = _path(own_link)
        mount_id = _mount_id(own_link)
        device = own_link.stat().st_dev
        for link in (own_link, *self._descriptors(container_id)):
            try:
                if (info := link.stat()).st_dev != device or info.st_ino in seen or not stat.S_ISREG(info.st_mode):
                    continue
                file = os.open(link, os.O_PATH | os.O_CLOEXEC)
            except OSError:  # it was closed meanwhile
                continue
            name = None
            # The container may reuse its descriptor at any moment, so only our own counts.
            with contextlib.suppress(OSError, ValueError):
                if stat.S_ISREG(os.fstat(file).st_mode) and _mount_id(_link(file)) == mount_id:
                    name = str(_path(_link(file)).relative_to(top))
            if name is None:
                os.close(file)
            else:
                yield name, file

    def _descriptors(self, container_id: str) -> Iterator[Path]:
        for process_id in self.process_ids(container_id):
            with contextlib.suppress(OSError):
                yield from Path(f"/proc/{process_id}/fd").iterdir()


def _link(file: int) -> Path:
    return Path(f"/proc/self/fd/{file}")


def _path(link: Path) -> Path:
    return Path(str(link.readlink()).removesuffix(_DELETED))


def _mount_id(link: Path) -> str:
    fields = Path("/proc/self/fdinfo", link.name).read_text().split()
    return fields[fields.index("mnt_id:") + 1]
