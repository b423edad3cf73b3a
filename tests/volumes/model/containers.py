"""Stands in for containers: a task's mount is a descriptor, which keeps its folder whatever happens to the path."""

from __future__ import annotations

import os
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path

from runtime.inside.mounted import ContainerMounts


class Containers(ContainerMounts):
    def __init__(self) -> None:
        self._mounts: dict[str, int] = {}  # by task id
        self._files: dict[str, list[int]] = defaultdict(list)

    def start(self, task_id: str, data: Path) -> None:
        self._mounts[task_id] = os.open(data, os.O_PATH)

    def end(self, task_id: str) -> None:
        for file in filter(None, [self._mounts.pop(task_id, 0), *self._files.pop(task_id, ())]):
            os.close(file)

    def end_all(self) -> None:
        for task_id in [*self._mounts]:
            self.end(task_id)

    def seen_by(self, task_id: str) -> Path:
        return Path(f"/proc/self/fd/{self._mounts[task_id]}")

    def create(self, task_id: str, name: str) -> int:
        """Returns a new file that the task keeps open, as a database does its log."""
        self._files[task_id].append(file := os.open(self.seen_by(task_id) / name, os.O_WRONLY | os.O_CREAT))
        return file

    def process_ids(self, container_id: str) -> list[int]:
        return [os.getpid()] * (container_id in self._mounts)

    def open_mount(self, container_id: str, target: str) -> int | None:
        return os.dup(self._mounts[container_id]) if container_id in self._mounts else None

    def _descriptors(self, container_id: str) -> Iterator[Path]:
        return (Path(f"/proc/self/fd/{file}") for file in self._files[container_id])
