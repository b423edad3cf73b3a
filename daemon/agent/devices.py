"""Reports this host's Container Device Interface (CDI) devices and any problems with their specifications."""

from __future__ import annotations

import logging
from collections.abc import Sequence

import trio

from daemon.agent.reports import Reports
from proto import objects_pb2 as objects
from proto.process import ticker
from runtime.cdi.devices import host_devices
from runtime.cdi.folders import CdiFolders, missing_device_file

logger = logging.getLogger(__name__)

POLL_INTERVAL_S = 2.0  # a poll is a few stat(2) calls; drivers and hot-plugging add and remove devices
CONDITION = "device specification"
PROBLEM_CHARACTERS_MAX = 240


class DeviceAgent:
    """Polls the CDI folders. `shared` lists the device kinds and names that the host's config lets tasks share."""

    def __init__(self, folders: CdiFolders, shared: Sequence[str], reports: Reports) -> None:
        self._folders = folders
        self._shareable_devices = frozenset(shared)
        self._reports = reports
        self._logged_problems: list[str] = []
        self._has_specs = False  # whether the host has any device specification, valid or not

    async def run(self) -> None:
        """Polls until cancelled."""
        while True:
            await self.poll()
            await ticker.sleep(POLL_INTERVAL_S if self._has_specs else ticker.IDLE_INTERVAL_S)

    async def poll(self) -> None:
        """Polls once, leaving out devices whose device files are missing.

        On failure, the last report remains in effect.
        """
        try:
            devices, problems = await trio.to_thread.run_sync(self._poll)
        except Exception:  # a malformed specification must not crash the daemon
            logger.exception("the host's devices cannot be looked at")
            return
        self._has_specs = bool(devices or problems)
        if problems != self._logged_problems:
            self._logged_problems = problems
            for problem in problems:
                logger.warning("devices: %s", problem)
        self._reports.devices(devices)
        self._reports.conditions(CONDITION, conditions(problems))

    def _poll(self) -> tuple[list[objects.HostDevice], list[str]]:
        registry = self._folders.look()
        problems = list(registry.problems)
        present_devices = []
        for device in registry.devices.values():
            missing_file = missing_device_file(device)
            if missing_file is None:
                present_devices.append(device)
            else:
                problems.append(
                    f"{device.full_name} is not there: the host has no device file {missing_file.host_path}"
                )
        devices, device_problems = host_devices(present_devices, self._shareable_devices)
        return devices, problems + device_problems


def conditions(problems: Sequence[str]) -> list[objects.NodeCondition]:
    """Returns at most one condition, since a host has one per kind: the first problem and a count of the rest."""
    if not problems:
        return []
    more_text = f" (and {len(problems) - 1} more: see the log of fairwayd)" if len(problems) > 1 else ""
    return [objects.NodeCondition(kind=CONDITION, message=problems[0][:PROBLEM_CHARACTERS_MAX] + more_text)]
