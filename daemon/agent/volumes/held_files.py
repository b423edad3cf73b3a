"""Holds on to the files that a volume's tasks have open, so that they outlive their deletion and those tasks.

A database fails soon after its folder is deleted, and its last commits would go with its descriptors. A *use* is the
record of what tasks have mounted (mount_records.py). All methods block, and may be called from any thread.
"""

from __future__ import annotations

import contextlib
import os
import posixpath
import threading
from collections.abc import Iterator

from daemon.agent.volumes.mount_records import Use
from runtime.inside.mounted import ContainerMounts
from storage.rescue import DeletedFile

FILES_MAX = 10_000


class HeldFiles:
    def __init__(self, containers: ContainerMounts) -> None:
        self._containers = containers
        self._files: dict[int, tuple[str, int]] = {}  # by inode: the path in the volume's folder, and a descriptor
        self._open_inodes: set[int] = set()  # of those that the tasks still had open at the last look
        self._lock = threading.Lock()

    def mounts(self, use: Use, stack: contextlib.ExitStack) -> Iterator[tuple[str, str, int]]:
        """Yields the task, the path in the volume's folder and a descriptor of each mount."""
        for task_id, paths in [*use.tasks.items()]:
            for target, path in paths.items():
                if (mount := self._containers.open_mount(task_id, target)) is not None:
                    stack.callback(os.close, mount)
                    if os.fstat(mount).st_dev == use.data.device:  # a sandboxed runtime hides its mounts
                        yield task_id, path, mount

    def update(self, use: Use) -> int:
        """Adds the files that are open now, and returns how many of all are deleted. Raises OSError."""
        with self._lock, contextlib.ExitStack() as stack:
            inodes: set[int] = set()
            for task_id, path, mount in self.mounts(use, stack):
                for name, file in self._containers.open_files(task_id, mount, inodes):
                    inodes.add(inode := os.fstat(file).st_ino)
                    if inode in self._files:
                        os.close(self._files.pop(inode)[1])
                    if len(self._files) < FILES_MAX:
                        self._files[inode] = posixpath.normpath(f"{path}/{name}"), file
                    else:
                        os.close(file)
            self._open_inodes = inodes or self._open_inodes
            return sum(not os.fstat(file).st_nlink for _, file in self._files.values())

    def deleted(self) -> list[DeletedFile]:
        """Returns the deleted files; of several with one path, the last modified. They are valid until `close`."""
        with self._lock:
            held = sorted(self._files.items(), key=lambda item: os.fstat(item[1][1]).st_mtime_ns)
            files = {
                name: DeletedFile(name, file, was_closed=inode not in self._open_inodes)
                for inode, (name, file) in held
                if not os.fstat(file).st_nlink
            }
            return [*files.values()]

    def close(self) -> None:
        with self._lock:
            while self._files:
                os.close(self._files.popitem()[1][1])
