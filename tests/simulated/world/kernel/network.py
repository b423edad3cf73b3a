"""The real `Network` on a simulated kernel: only what speaks netlink or opens a socket is replaced."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from pathlib import Path
from types import SimpleNamespace
from typing import TYPE_CHECKING, NoReturn, TypeVar

import trio

from net.addresses import GATEWAY_ADDRESS
from net.conntrack.census import Census, Tally
from net.desired_changes import Change, DesiredIndex
from net.differences import NFTABLES, of_kind
from net.dns.messages import TYPE_A
from net.errors import NetworkError
from net.firewall.rules import RulesetPlan
from net.model import DesiredNetwork, LocalTask
from net.network import Network
from net.nftables.ruleset import Ruleset
from net.overlay.plan import mtu_bytes
from net.overlay.wireguard_keys import WireGuardKeys
from net.overlay.wireguard_plan import overhead_bytes
from net.probes.silent_hosts import SilentHosts
from net.probes.socket import OnNote
from net.tasks.interfaces import SharedSettings
from net.tasks.networks import TaskNetworks
from proto.doctor_pb2 import ObservePathRequest
from tests.simulated.world.kernel.inside import SimulatedInsideTasks
from tests.simulated.world.kernel.pings import SimulatedPings

if TYPE_CHECKING:
    from tests.simulated.world.host import Host
    from tests.simulated.world.simulation import Process

T = TypeVar("T")

BEFORE_APPLY_S, AFTER_APPLY_S = (0.001, 0.02), (0.0, 0.005)
INTERFACE_S = (0.002, 0.03)
UNDERLAY_MTU_BYTES = 1500
PLANS_TABLE = False  # the table is not simulated, so only tests of its planner's errors pay for planning it
UPSTREAM_SERVER = "198.19.255.53"


class SimulatedCensus(Census):
    """Simulated tasks send no packets."""

    async def _count(self, desired: DesiredNetwork) -> Tally:
        return Tally()


class SimulatedNetwork(Network):
    def __init__(self, host: Host, process: Process, on_note: OnNote | None) -> None:
        folders, settings = host.config.host, host.config.network
        upstreams = settings.dns_upstreams or (UPSTREAM_SERVER,)
        super().__init__(folders.state_folder, folders.run_folder, settings.interface_prefix, upstreams)
        self.probes = host.wires.probes(process, self._addresses_of_hosts, on_note)
        self.silent_hosts = SilentHosts(
            self._hosts,
            self._has_endpoints,
            self.probes.probe,
            self.counters,
            folders.run_folder,
            lambda _: SimulatedPings(host),
        )
        self.census = SimulatedCensus(lambda: self._index.desired)
        self.inside = SimulatedInsideTasks(host)
        self._tasks = _TaskNetworks(host)
        self._host = host
        process.at_exit(self._stop_answering)

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        self._host.kernel.network = self
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._check_loop._check_forever)
                nursery.start_soon(self._end_lingering)
                nursery.start_soon(self.probes.run)
                nursery.start_soon(self.silent_hosts.run)
                nursery.start_soon(self._hear_changes)
                nursery.start_soon(self._watch_listeners)
                task_status.started()
        finally:
            self._stop_answering()

    async def hand_over_dns(self) -> None:
        """No interim name server is simulated."""

    def resolve(self, name: str, asker: str) -> list[str]:
        names = self._names._names
        found = names.resolve(name, TYPE_A, names.asker(asker or self._tunnel_address or GATEWAY_ADDRESS))
        return sorted(place.address for place in found.destinations)

    async def local_dns_answers(self) -> bool:
        await trio.lowlevel.checkpoint()
        return self._host.kernel.network is self

    def denied_packets(self) -> dict[str, int]:
        return {}

    def mesh_refusals(self) -> set[tuple[str, str]]:
        return set()

    async def observe_path(self, request: ObservePathRequest) -> NoReturn:
        raise NotImplementedError("`fairway network trace` is not simulated")

    def _why_no_ipv6(self, desired: DesiredNetwork) -> str:
        return ""

    def _stop_answering(self) -> None:
        if self._host.kernel.network is self:
            self._host.kernel.network = None

    async def _hear_changes(self) -> None:
        while True:
            await self._host.kernel.touched.wait()
            self._check_loop._changed_outside.set()

    async def _watch_listeners(self) -> None:
        await self._applied.wait()
        while True:
            touched = self._host.kernel.touched
            await self._look_at_listeners()
            await touched.wait()

    async def _apply_pending(self, desired: DesiredNetwork) -> None:
        if self._pending:
            kernel = self._host.kernel
            await trio.sleep(kernel.random.uniform(*BEFORE_APPLY_S) + kernel.apply_delay_s)
            await super()._apply_pending(desired)
            await trio.sleep(kernel.random.uniform(*AFTER_APPLY_S))

    def _open_kernel(self) -> _Rules:
        if self._kernel is None:
            self._kernel = _Rules(self._host)
        return self._kernel


class _Rules:
    """Stands for `net.kernel.Kernel`."""

    reinjection = SimpleNamespace(problem="")

    def __init__(self, host: Host) -> None:
        self.overlay = SimpleNamespace(mtu_bytes=0, path_mtus={}, ipv6_prefix="", ipv6_lacking="")
        self.wireguard = SimpleNamespace(problem="", public_keys=lambda: dict(self._public_keys))
        self.host_ports = SimpleNamespace(listeners=frozenset(), settled=True)
        self.firewalls = host.kernel.firewalls
        self.challenged = ()
        self._kernel = host.kernel
        self._keys = WireGuardKeys(host.config.host.state_folder / "identity/wireguard")
        self._public_keys: dict[int, bytes] = {}
        self._index = DesiredIndex()
        self._plan = self.new_plan()
        self._left: DesiredNetwork | None = None  # in the kernel, by this process

    def close(self) -> None:
        pass

    def apply(self, desired: DesiredNetwork, index: DesiredIndex, change: Change) -> list[str]:
        kernel = self._kernel
        if PLANS_TABLE:
            self._plan.advance(desired, index, change)
        if kernel.apply_error:
            raise NetworkError(kernel.apply_error)
        self._index = index
        if change.settings or self._left is None:
            self._apply_overlay(desired)
        known = self._left is not None and kernel.applied is self._left and not change.settings
        self._left = desired
        kernel.program(desired, index, change.services if known else None)
        for address in change.gone:
            kernel.notify("forgot", address)
        for address in change.demoted:
            kernel.notify("reset", address)
        return []

    def new_plan(self) -> RulesetPlan:
        return RulesetPlan("fwx0", "fwt*")

    def forget_plan(self) -> None:
        self._plan = self.new_plan()

    def check_ruleset(self, ruleset: Ruleset) -> None:
        pass

    def check(self, desired: DesiredNetwork) -> list[str]:
        if self.wireguard.problem != self._kernel.wireguard_problem:
            self._apply_overlay(desired)
        if self._kernel.applied is not None:
            return []
        self.apply(desired, self._index, Change())
        return list(of_kind(NFTABLES, ["missing table"]))

    def look_at_listeners(self) -> bool:
        before, self.host_ports.listeners = self.host_ports.listeners, frozenset(self._kernel.listeners)
        return before != self.host_ports.listeners

    def policy_counts(self) -> NoReturn:
        raise NotImplementedError("network policies are not simulated")

    def remove(self) -> None:
        self._keys.keep_only(())
        self._kernel.wireguard_epochs = ()
        self._kernel.program(None, DesiredIndex())

    def _apply_overlay(self, desired: DesiredNetwork) -> None:
        config, overlay = desired.config, self.overlay
        below_bytes = UNDERLAY_MTU_BYTES - overhead_bytes(desired)
        overlay.mtu_bytes = mtu_bytes(config.mtu_bytes, below_bytes, desired.local.address)
        overlay.ipv6_prefix = config.ipv6_prefix
        epochs = config.encryption.epochs
        self.wireguard.problem = self._kernel.wireguard_problem if epochs else ""
        self._kernel.wireguard_epochs = () if self.wireguard.problem else epochs
        self._public_keys = {epoch: self._keys.public(epoch) for epoch in self._kernel.wireguard_epochs}
        if epochs or self._left is None or self._left.config.encryption.epochs:
            self._keys.keep_only(epochs)


class _TaskNetworks(TaskNetworks):
    def __init__(self, host: Host) -> None:
        super().__init__(host.config.host.run_folder, host.config.network.interface_prefix)
        self._interfaces = _Interfaces(host)
        self._random = host.kernel.random

    async def _run(self, work: Callable[[_Interfaces], T]) -> T:
        with trio.CancelScope(shield=True):  # as a thread
            await trio.sleep(self._random.uniform(*INTERFACE_S))
            return await trio.to_thread.run_sync(work, self._interfaces)


class _Interfaces:
    """Stands for `TaskInterfaces`. The files of the namespaces do not exist."""

    def __init__(self, host: Host) -> None:
        self._kernel = host.kernel
        self._folder = host.config.host.run_folder / "netns"

    def create(
        self, task_id: str, address: str, around: SharedSettings, make: Callable[[Path], None] | None = None
    ) -> Path:
        if self._kernel.interfaces.get(task_id) != address:
            self._kernel.interfaces[task_id] = address
            self._kernel.notify("interface", task_id)
        return self._folder / task_id

    def prefer_ipv6(self, task_id: str, address: str, around: SharedSettings) -> None:
        """Does nothing: no simulated client chooses between addresses."""

    def delete(self, task_id: str) -> None:
        self._kernel.detach(task_id)

    def addresses(self) -> dict[str, str]:
        return dict(self._kernel.interfaces)

    def mend(self, tasks: Sequence[LocalTask], around: SharedSettings) -> list[str]:
        return []

    def clean(self) -> list[str]:
        return []
