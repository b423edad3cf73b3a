"""Tells the cluster what this host is and has, at once where containerd ends, hangs or answers again, and soon where a
program of the host begins to listen on a port or the host gets another address."""

from __future__ import annotations

import trio

from daemon.agent.reports import Reports
from daemon.config.sections import Config
from daemon.host.description import describe_host
from daemon.host.listeners import HostListeners
from net import features as network_features
from net.firewall.host_ports import HostPorts
from net.network import Network
from net.overlay.host_addresses import wait_addresses_changed
from net.tasks.listeners import Listener
from proto import objects_pb2 as objects
from proto.process import beat
from runtime import features as runtime_features
from runtime.runtime import Runtime

INTERVAL_S = 30.0
LACKING_INTERVAL_S = 1.0
LISTENERS_REST_S = 3.0  # between two looks because of them: some programs open a port every moment
FIRST_ANSWER_S_MAX = 3.0  # for containerd, before the host is described without it


class DescriptionAgent:
    def __init__(self, config: Config, runtime: Runtime, network: Network, reports: Reports) -> None:
        self._config = config
        self._runtime = runtime
        self._network = network
        self._listeners = HostListeners(config.containerd.cgroup_parent)
        self._reports = reports
        self._told: frozenset[Listener] = frozenset()
        self._addresses: list[str] = []

    async def run(self) -> None:
        """Until cancelled."""
        with trio.move_on_after(FIRST_ANSWER_S_MAX):
            await self._runtime.wait_healthy()
        while True:
            missing = await self._look()
            with trio.move_on_at(beat.due(LACKING_INTERVAL_S if missing else INTERVAL_S)):
                await self._wait_changed()

    async def _wait_changed(self) -> None:
        async with trio.open_nursery() as nursery:

            async def listeners() -> None:
                await trio.sleep(LISTENERS_REST_S)
                await self._network.wait_listeners(self._told)
                nursery.cancel_scope.cancel()

            async def addresses() -> None:
                """Other hosts keep their tasks away from our ports only at the addresses that they know."""
                await wait_addresses_changed(self._config.network.interface_prefix, self._addresses)
                nursery.cancel_scope.cancel()

            nursery.start_soon(listeners)
            nursery.start_soon(addresses)
            await self._runtime.wait_changed()
            nursery.cancel_scope.cancel()

    async def _look(self) -> tuple[str, ...]:
        """What the host lacks to run tasks; it gets no new ones, those that run go on."""
        runtime, error = self._runtime, self._runtime.error
        missing = tuple(await trio.to_thread.run_sync(network_features.check))
        missing += tuple(await runtime_features.check(runtime.version))
        if error:
            missing = (*missing, f"a containerd that answers ({error})")
        description = await trio.to_thread.run_sync(self._describe, missing)
        self._addresses = list(description.addresses)
        self._reports.description(description)
        return missing

    def _describe(self, missing: tuple[str, ...]) -> objects.NodeDescription:
        config = self._config
        lacks = runtime_features.lacking(config.containerd.user_ids_first, config.storage.volumes_folder)
        desired, self._told = self._network.desired, self._network.listeners
        first_look = HostPorts()
        if not self._told:  # the network has not looked yet, and a script deploys right after `init`
            first_look.look()
        seen = self._told or first_look.listeners
        listeners = self._listeners.describe(seen, [desired.local.tunnel_address] if desired is not None else ())
        return describe_host(config, self._runtime.version, missing, lacks, listeners=listeners)
