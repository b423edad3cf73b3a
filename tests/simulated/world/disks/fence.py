"""The fence of a simulated host. It decides by the real code, and is no part of the daemon's process."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

import trio

from storage import fence

if TYPE_CHECKING:
    from tests.simulated.world.disks.host_disks import HostDisks

START_S = (0.01, 0.05)
LATE_S = (0.0001, 0.003)  # of each look


class FakeFence:
    def __init__(self, disks: HostDisks) -> None:
        self.runs = False
        self._disks = disks
        self._host = disks.host
        self._starts = 0

    async def start(self) -> None:
        await trio.sleep(self._disks.random.uniform(*START_S))
        if not self.runs:
            self.runs = True
            self._starts += 1
            self._look(self._starts)

    def stop(self) -> None:
        self.runs = False

    def _look(self, start: int) -> None:
        if not self.runs or start != self._starts:
            return
        folder, clock = self._disks.mounts_folder, self._host.clock.boot_s
        if not (leases := dict(sorted(fence.read_leases(folder).items()))):
            self.runs = False
            return
        _, next_s = fence.enforce(folder, leases, clock, self._kill, self._unmount)
        self._host.simulation.later(next_s - clock() + self._disks.random.uniform(*LATE_S), lambda: self._look(start))

    def _kill(self, task_id: str) -> bool:
        containers = self._host.containerd.containers.values()
        found = [each for each in containers if each.id.startswith(task_id) and each.pid and each.state != "stopped"]
        for container in found:
            self._host.note(f"the fence kills {container.name}")
            container.kill()
        return bool(found)

    def _unmount(self, _volume_id: str, mounts: list[str]) -> None:
        for path in mounts:
            self._disks.detach(Path(path))
