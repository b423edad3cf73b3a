"""Tracks this host's CSI drivers by name.

A `Plugin` holds the capabilities of one CSI driver, and clients for its services.
"""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path

import trio

from proto.objects_pb2 import Volume
from proto.storage_pb2 import CsiPlugin
from storage.csi.driver import Csi
from storage.csi.plugin import Endpoint, Plugin, discover, probe
from storage.drivers.driver import Driver
from storage.errors import StorageFailure

__all__ = ["Endpoint", "Plugins"]

ANSWER_S_MAX = 10.0


class Plugins:
    def __init__(self, endpoints: Iterable[Endpoint]) -> None:
        self._endpoints = list(endpoints)
        # Each plugin with the ctimes of its sockets, which change when the driver restarts.
        self._discovered: dict[Endpoint, tuple[list[int], Plugin]] = {}
        self._ready_plugins: dict[str, Plugin] = {}

    async def describe(self) -> tuple[list[CsiPlugin], list[str]]:
        """Returns the ready drivers and the problems of the others, within ANSWER_S_MAX."""
        results: dict[Endpoint, Plugin | str] = {}

        async def query(endpoint: Endpoint) -> None:
            results[endpoint] = await self._discover(endpoint)

        async with trio.open_nursery() as nursery:
            for endpoint in self._endpoints:
                nursery.start_soon(query, endpoint)
        self._ready_plugins = {}
        problems = []
        for endpoint in self._endpoints:
            plugin = results[endpoint]
            if isinstance(plugin, str):
                problems.append(plugin)
            elif self._ready_plugins.setdefault(plugin.description.name, plugin) is not plugin:
                problems.append(
                    f"the CSI driver at {endpoint.socket} is a second {plugin.description.name}; remove one"
                )
        return [plugin.description for plugin in self._ready_plugins.values()], problems

    def driver(self, volume: Volume, folder: Path, mount_point: Path) -> Driver:
        return Csi(volume, folder, mount_point, lambda: self._ready_plugin(volume.storage.plugin))

    async def _ready_plugin(self, name: str) -> Plugin:
        if name not in self._ready_plugins:
            _, problems = await self.describe()
            if name not in self._ready_plugins:
                raise StorageFailure("; ".join([f"this host has no working CSI driver {name}", *problems]))
        return self._ready_plugins[name]

    async def _discover(self, endpoint: Endpoint) -> Plugin | str:
        """Returns the plugin or an error message.

        Discovery is repeated only after a driver restart, because it may make the driver call a cloud provider's API.
        """
        with trio.move_on_after(ANSWER_S_MAX):
            try:
                socket_ctimes = [
                    (await trio.Path(service.socket).stat()).st_ctime_ns for service in endpoint.identities
                ]
                await probe(endpoint)
                if endpoint not in self._discovered or self._discovered[endpoint][0] != socket_ctimes:
                    self._discovered[endpoint] = socket_ctimes, await discover(endpoint)
                return self._discovered[endpoint][1]
            except OSError as error:
                return f"no CSI driver listens at {error.filename}: {error.strerror}"
            except StorageFailure as error:
                return str(error)
        return f"the CSI driver at {endpoint.socket} does not answer"
