"""Measures how full this host's mounted volumes are."""

from __future__ import annotations

import os

import trio

from daemon.agent.usage.samples import VolumeSample
from daemon.agent.volumes import space
from daemon.agent.volumes.primary import Primary
from daemon.agent.volumes.role import VolumeHost
from daemon.node.host.disk_space import used_and_total_bytes
from spec.volumes.storage import DriverCapability, capabilities


async def sample_volumes(host: VolumeHost) -> list[VolumeSample]:
    """Samples the mounted volumes, leaving out those that do not answer in time."""
    samples: list[VolumeSample] = []

    async def measure(role: Primary) -> None:
        if (status := await space.measure(role.driver)) is not None:
            (used, total) = used_and_total_bytes(status)
            meta = role.volume.meta
            names = meta.id, meta.tenant or "default", role.volume.app, meta.name
            read_only = bool(status.f_flag & os.ST_RDONLY)
            samples.append(VolumeSample(*names, total, used, status.f_files, status.f_favail, read_only))

    async with trio.open_nursery() as nursery:
        for role in host.roles.values():
            if (
                isinstance(role, Primary)
                and role.mounted
                and DriverCapability.GROW in capabilities(role.volume.storage)
            ):
                nursery.start_soon(measure, role)
    return sorted(samples, key=lambda sample: sample.volume_id)
