"""Each running container appends numbered records to its named volumes, so that a test sees what was kept or lost."""

from __future__ import annotations

import json
import os
import re
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from daemon.agent.tasks.volumes import FENCE_VARIABLE
from runtime.model import BindMount
from storage.volume_import import STAGING_NAME

if TYPE_CHECKING:
    from tests.simulated.world.containerd.container import Container
    from tests.simulated.world.disks.host_disks import HostDisks

RECORDS = "records"
WRITE_S = 0.25
_IMPORT = re.compile(rf"/({re.escape(STAGING_NAME)}|\.removing-import-\w+)/")


class Record(NamedTuple):
    volume_id: str
    fence: int  # 0 without a claim
    task_id: str
    at_s: float


def parse_records(text: str) -> list[Record]:
    return [Record(*json.loads(line)) for line in text.splitlines()]


def read_records(data: Path) -> list[Record]:
    return parse_records((data / RECORDS).read_text()) if (data / RECORDS).exists() else []


class Writers:
    """A container keeps the folders that it was created with, even if they are unmounted or renamed."""

    def __init__(self, disks: HostDisks) -> None:
        self.written: list[Record] = []
        self._disks = disks
        self._simulation = disks.host.simulation
        self._folders: dict[Container, dict[str, int]] = {}  # descriptors by volume id
        disks.host.containerd.observers.append(self._observe)
        self._simulation.process(f"{disks.host.name}/writers").at_exit(self._close_all)

    def sources(self, container: Container) -> dict[str, Path]:
        """By volume id, of the named volumes that it may write to."""
        found = {}
        for mount in container.request.mounts:
            if isinstance(mount, BindMount) and not mount.read_only and not mount.source.is_file():
                for top in (*self._disks.pools.values(), self._disks.mounts_folder):
                    if mount.source.is_relative_to(top) and is_named(name := mount.source.relative_to(top).parts[0]):
                        found[name] = mount.source
        return found

    def moved(self, container: Container, source: Path) -> Path:
        """Where a mounted folder is now. A restore renames the new data while its task has them."""
        for volume_id, folder in self._folders.get(container, {}).items() if STAGING_NAME in source.parts else ():
            if volume_id in source.parts:
                return Path(f"/proc/self/fd/{folder}")
        return source

    def _observe(self, event: str, container: Container) -> None:
        if event == "created" and (sources := self.sources(container)):
            self._folders[container] = {name: os.open(path, os.O_PATH) for name, path in sources.items()}
        elif event == "started":
            self._write(container)
        elif event in ("exited", "deleted"):
            self._close(container)

    def _write(self, container: Container) -> None:
        if container not in self._folders:
            return
        fence = int(container.request.spec.environment.get(FENCE_VARIABLE, 0))
        for volume_id, folder in self._folders[container].items():
            if not self._disks.takes_writes(volume_id):
                continue
            record = Record(volume_id, fence, container.id, self._simulation.now_s)
            try:
                file = os.open(RECORDS, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o644, dir_fd=folder)
            except FileNotFoundError:
                if _IMPORT.search(str(Path(f"/proc/self/fd/{folder}").readlink())) and self._is_staged(container):
                    return  # the new data of a restore that was interrupted
                self._simulation.fail(f"{self._disks.host.name} deleted volume {volume_id} under task {container.id}")
                return
            os.write(file, f"{json.dumps(record)}\n".encode())
            os.close(file)
            self.written.append(record)
        self._simulation.later(WRITE_S, lambda: self._write(container))

    def _is_staged(self, container: Container) -> bool:
        return any(STAGING_NAME in each.parts for each in self.sources(container).values())

    def _close(self, container: Container) -> None:
        for folder in self._folders.pop(container, {}).values():
            os.close(folder)

    def _close_all(self) -> None:
        for container in [*self._folders]:
            self._close(container)


def is_named(folder_name: str) -> bool:
    """Ids of anonymous volumes have a dash, and other folders of a pool a dot."""
    return folder_name.isalnum()
