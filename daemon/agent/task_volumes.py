"""What volumes with a claim add to a task's container. daemon/volumes/ mounts them."""

from __future__ import annotations

import dataclasses
import os
from collections.abc import Awaitable, Callable, Mapping
from pathlib import Path

from proto import objects_pb2 as objects
from runtime.model import ContainerRequest
from spec.volumes.storage import Can, capabilities
from storage.errors import InvalidMount

FENCE_VARIABLE = "FAIRWAY_FENCE"


@dataclasses.dataclass(frozen=True)
class TaskVolume:
    path: Path
    volume: objects.Volume

    @property
    def is_device(self) -> bool:
        return Can.FILES not in capabilities(self.volume.storage)

    def set_owner(self) -> None:
        """Of the top folder alone; blocking."""
        if self.volume.storage.owner:
            user, group = map(int, self.volume.storage.owner.split(":"))
            os.chown(self.path, user, group, follow_symlinks=False)


OpenVolume = Callable[[str, objects.Volume, Callable[[str], None]], Awaitable[TaskVolume]]  # task id, volume, progress


def with_volumes(request: ContainerRequest, opened: Mapping[str, TaskVolume]) -> ContainerRequest:
    """Adds the devices and the fencing number. `opened`: by the names that the task has for them."""
    if not opened:
        return request
    spec, devices = objects.ContainerSpec(), []
    spec.CopyFrom(request.spec)
    spec.environment[FENCE_VARIABLE] = str(sum(each.volume.claim.number for each in opened.values()))
    for mount in spec.mounts:
        found = opened.get(mount.source) if mount.kind == objects.Mount.KIND_VOLUME else None
        if found is not None and found.is_device:
            if mount.subpath:
                raise InvalidMount(f"mount {mount.target}: volume {mount.source} is a device, and has no subpath")
            spec.devices.add(source=str(found.path), target=mount.target, permissions="r" if mount.read_only else "rw")
            devices.append(found.path)
    return dataclasses.replace(request, spec=spec, allowed_devices=(*request.allowed_devices, *devices))
