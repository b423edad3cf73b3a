"""Manages one host's network for the daemon. Everything happens in the process's own network namespace.

A host's *tunnel address* is its address on the overlay. A *silent* host is one that does not answer probes. A *fault*
is the error of a single service, network or policy that cannot be applied. An *epoch* is one generation of WireGuard
keys.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import closing
from dataclasses import replace
from functools import partial
from pathlib import Path

import trio

from net import ipv6_support
from net.addresses import GATEWAY_ADDRESS, ipv4_of, ipv6_of
from net.check_loop import CheckLoop
from net.conntrack.census import Census
from net.conntrack.challenges import Challenges
from net.conntrack.lingering import Lingering
from net.conntrack.unanswered import UnansweredConnections
from net.desired_changes import Change, DesiredIndex
from net.differences import add_counts
from net.dns.answers import Answers
from net.dns.forwarder import Upstream
from net.dns.interim import LIFE_S_MAX, InterimServer
from net.dns.resolv_conf import read_resolv_conf, search_domains, write_resolv_conf
from net.dns.server import NameServer
from net.dns_ports import PORT_BEHIND_RULES
from net.errors import NetworkError
from net.firewall.faults import FirewallFaults
from net.firewall.held_connections import HeldConnections
from net.firewall.policy_chains import policy_of_counter
from net.firewall.policy_log import PolicyLog, counts_reply
from net.kernel import Kernel
from net.model import Counters, DesiredNetwork, Frontend, Host, Port
from net.nftables.ruleset import RulesetChange
from net.nftables.table import Nftables, table_name
from net.probes import attempts as path_attempts
from net.probes.mtu import PathMtu
from net.probes.observer import PathObserver, payload_bytes
from net.probes.silent_hosts import SilentHosts
from net.probes.socket import OnNote, ProbeSocket
from net.slow_checks import SlowChecks
from net.tasks.inside import InsideTasks
from net.tasks.interfaces import SharedSettings, TaskInterfaces
from net.tasks.listeners import Listener, socket_counts
from net.tasks.networks import TaskNetworks
from proto.doctor_pb2 import ObservePathRequest, PathObservation
from proto.host_pb2 import ReadPolicyCountsReply
from proto.process import ticker
from proto.process.background_loops import keep_running
from proto.process.fault_boundary import describe
from proto.process.signals import Signal
from proto.rules.addresses import is_loopback_address

log = logging.getLogger(__name__)

FIRST_APPLY_SECONDS_MAX = 30.0
DRIFT_MESSAGES_MAX = 20
_PREFIX_LENGTH_MAX = 6
_STATE_FILE = "network.json"
_LISTENERS_EVERY_SECONDS = 1.0


class Network:
    """Applies the desired network, serves DNS, and repairs drift. Create one per process.

    `interface_prefix` is the prefix of our interface names and the suffix of our nftables table's name.
    `upstream_servers` defaults to the servers in the host's /etc/resolv.conf. `ports` are the TCP ports on which
    fairwayd serves other hosts, and `on_note` answers the short UDP messages of those hosts (net/probes/socket.py).
    """

    def __init__(
        self,
        state_folder: Path,
        run_folder: Path,
        interface_prefix: str = "fw",
        upstream_servers: Sequence[str] | None = None,
        ports: Sequence[int] = (),
        on_note: OnNote | None = None,
    ) -> None:
        if not interface_prefix.isalnum() or len(interface_prefix) > _PREFIX_LENGTH_MAX:
            raise NetworkError(
                f"interface prefix {interface_prefix!r}: take 1 to {_PREFIX_LENGTH_MAX} letters and digits, "
                "since the kernel allows 15 in a whole name"
            )
        self.counters = Counters()
        self._state_file = state_folder / _STATE_FILE
        self._run_folder = run_folder
        self._ports = ports
        self._prefix = interface_prefix
        self._index = DesiredIndex()
        self._names = Answers()  # answers DNS queries for the cluster's names
        # Set when the result of `needs_ipv6` may have changed, or `repair_count` has.
        self.ipv6_needs_changed = Signal()
        self.repair_count = 0  # how many checks recreated task interfaces, which undoes `prefer_ipv6`
        self._upstream = Upstream(self.counters, upstream_servers)
        self._interim_dns = InterimServer(run_folder, GATEWAY_ADDRESS, PORT_BEHIND_RULES, upstream_servers)
        self.probes = ProbeSocket(self._addresses_of_hosts, on_note=on_note)
        self.silent_hosts = SilentHosts(self._hosts, self._has_endpoints, self.probes.probe, self.counters, run_folder)
        self.path_mtu = PathMtu(self._probe_with_timeout, self._network_and_mtus, self._apply_path_mtus)
        self._observer = PathObserver(interface_prefix, run_folder, self.counters, self.probe, self._differences)
        self._slow_checks = SlowChecks(
            lambda: self._index.desired, self._record_drift, lambda: self._dns_restart_requested.set()
        )
        self._dns_restart_requested = trio.Event()
        self._policy_log = PolicyLog()
        self._kernel: Kernel | None = None
        self._tasks = TaskNetworks(run_folder, interface_prefix)
        self.inside = InsideTasks()  # gives access to the sockets inside tasks
        self._kernel_lock = trio.Lock()
        self._pending: Change | None = None  # applied to the index, not yet to the kernel
        self._faults = FirewallFaults()  # finds and leaves out the objects that the firewall cannot apply
        self._plan_is_invalid = False  # the incremental ruleset plan includes a failed step, and must be rebuilt
        self._lingering = Lingering()  # delays cutting the connections of tasks that have just disappeared
        self._unanswered_connections = UnansweredConnections(lambda: self._index.desired, self._tasks)
        # Resumes connections that wait for a backend.
        self._held_connections = HeldConnections(lambda: self._index.desired, self._tasks)
        self.census = Census(lambda: self._index.desired)
        # Sends packets that make the idle ends of deleted connections notice that those have ended.
        self.challenges = Challenges(lambda: self._index.desired)
        self._applied = trio.Event()  # set once the first `apply` has succeeded
        self._check_loop = CheckLoop(
            interface_prefix,
            self.check,
            self.counters,
            lambda: any(self.encryption()),
            lambda: len(self._hosts()),
        )
        self.wait_touched = self._check_loop.wait_touched  # waits until another program changes the network
        self._tunnel_address = ""
        self._no_ipv6_reason = ""  # why this host has no IPv6 although the cluster does
        self._tunnel_changed = Signal()
        self.listeners: frozenset[Listener] = frozenset()  # the host's own listening sockets
        self._listeners_changed = Signal()

    @property
    def drift_count(self) -> int:
        """Returns how many differences between the kernel and the desired state were found and repaired."""
        return self.counters.drift_count

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Serves DNS and keeps the kernel in the applied state, until cancelled."""
        server = NameServer(self._names, self._upstream, self.counters, PORT_BEHIND_RULES)
        async with trio.open_nursery() as nursery:
            await nursery.start(self._upstream.run)
            nursery.start_soon(self._serve_at_gateway, server)
            nursery.start_soon(keep_running, "network checks", self._slow_checks.run)
            nursery.start_soon(self._serve_at_tunnel, server)
            nursery.start_soon(self._check_loop.run)
            nursery.start_soon(self._end_lingering)
            nursery.start_soon(keep_running, "unanswered connections", self._unanswered_connections.run)
            nursery.start_soon(keep_running, "idle connections", self._send_challenges)
            nursery.start_soon(keep_running, "held connections", self._held_connections.run)
            nursery.start_soon(self.probes.run)
            nursery.start_soon(keep_running, "silent hosts", self.silent_hosts.run)
            nursery.start_soon(keep_running, "path MTU", self.path_mtu.run)
            nursery.start_soon(self._log_policy_denials)
            nursery.start_soon(keep_running, "listening ports", self._watch_listeners)
            task_status.started()

    async def hand_over_dns(self) -> None:
        """Lets another process answer the DNS queries of this host's tasks until the next daemon does."""
        if (desired := self._index.desired) is not None and desired.tasks:
            await self._interim_dns.start(desired)

    @property
    def firewall_faults(self) -> Mapping[str, str]:
        return self._faults.faults

    @property
    def name_faults(self) -> Mapping[str, str]:
        return self._names.faults

    async def apply(self, desired: DesiredNetwork, retry: bool = False) -> None:
        """Applies `desired` to the kernel and the name server, and returns once it is in effect.

        Objects that cannot be applied are left out, and named in `firewall_faults` and `name_faults`. They are tried
        again when they change, and with `retry`.

        Raises NetworkError. It is then safe to call again: no change is lost, and the periodic check also retries.
        """
        self._no_ipv6_reason = self._why_no_ipv6(desired)
        if self._no_ipv6_reason:
            desired = ipv6_support.without_ipv6(desired)
        async with self._kernel_lock:
            self.counters.apply_count += 1
            try:
                await self._apply_usable(desired, retry)
            except NetworkError:
                self.counters.apply_failure_count += 1
                raise
            if desired.local.tunnel_address != self._tunnel_address:
                self._tunnel_address = desired.local.tunnel_address
                self._tunnel_changed.set()
            self._applied.set()

    async def create_task_network(self, task_id: str, address: str, make: Callable[[Path], None] | None = None) -> Path:
        """Creates a task's network namespace and interface, and returns the namespace's file. It is idempotent.

        `make` optionally creates the namespace: it runs in a thread and mounts a namespace on the given file. By
        default, the namespace belongs to the host's user namespace.

        Waits for the first `apply`. `DesiredNetwork.tasks` determines what the task may reach, and `resolv_conf`
        provides its DNS settings. Raises NetworkError, and then leaves nothing behind.
        """
        with trio.move_on_after(FIRST_APPLY_SECONDS_MAX) as scope:
            await self._applied.wait()
        if scope.cancelled_caught:
            raise NetworkError(
                f"make the network of task {task_id}: the settings of the cluster's network did not "
                f"arrive within {FIRST_APPLY_SECONDS_MAX:.0f} s"
            )
        settings = self._shared_settings()
        return await self._tasks.with_one(task_id, lambda tasks: tasks.create(task_id, address, settings, make))

    async def admitted(self, task_id: str) -> None:
        """Waits until the task is in the applied `DesiredNetwork.tasks`, so that others can reach it."""
        await self._tasks.admitted(task_id)

    def encryption(self) -> tuple[dict[int, bytes], str]:
        """Returns the public keys of the receiving WireGuard devices by epoch, and the reason if one cannot receive."""
        wireguard = self._kernel.wireguard if self._kernel is not None else None
        return (wireguard.public_keys(), wireguard.problem) if wireguard is not None else ({}, "")

    async def delete_task_network(self, task_id: str) -> None:
        """Removes a task's namespace file and interface. It is idempotent."""
        await self._tasks.with_one(task_id, lambda tasks: tasks.delete(task_id))

    async def list_task_networks(self) -> dict[str, str]:
        """Returns each task's address by id, as the kernel reports it. The address is "" if the interface is lost."""
        return await self._tasks.with_all(lambda tasks: tasks.addresses())

    def resolv_conf(
        self, app: str, search: Sequence[str] = (), options: Sequence[str] = (), *, own_servers: bool = False
    ) -> str:
        """Returns the /etc/resolv.conf for a task of `app`; see `write_resolv_conf`.

        `own_servers` means that the service has its own servers for external names. The name servers of other hosts are
        then left out: they do not know those servers, and musl takes the first answer from any server.
        """
        domain = "" if self._index.desired is None else self._index.desired.config.dns_domain.strip(".")
        follows_host = self._upstream.follows_host and not search
        host_search = search_domains(read_resolv_conf()) if follows_host else ()
        return write_resolv_conf(app, domain, host_search, search, options, with_fallback=not own_servers)

    async def check(self) -> list[str]:
        """Compares the kernel with the applied state, repairs it, and returns a message for each difference."""
        async with self._kernel_lock:
            desired = self._index.desired
            if desired is None:
                return []
            await self._apply_pending(desired)
            kernel = self._open_kernel()
            differences = await trio.to_thread.run_sync(kernel.check, desired)
            self._listeners_changed.set()  # a firewall may have come or gone
        differences += await self._check_tasks(desired)
        self.counters.check_count += 1
        self._record_drift(differences)
        return differences

    def _record_drift(self, differences: list[str]) -> None:
        """Counts and logs differences that were repaired."""
        if differences:
            self.counters.drift_count += len(differences)
            self.counters.last_drift = tuple(differences[:DRIFT_MESSAGES_MAX])
            self.counters.drift_by_kind = add_counts(differences, self.counters.drift_by_kind)
            self.counters.recent_drift.extend((time.time(), message) for message in differences[:DRIFT_MESSAGES_MAX])
            omitted_count = len(differences) - DRIFT_MESSAGES_MAX
            summary = "; ".join(differences[:DRIFT_MESSAGES_MAX]) + (
                f"; and {omitted_count} more" if omitted_count > 0 else ""
            )
            log.warning("the kernel differed from the desired network and was repaired: %s", summary)

    async def policy_counts(self) -> ReadPolicyCountsReply:
        """Returns what policies denied on this host, or would have denied. Raises NetworkError."""
        async with self._kernel_lock:
            if self._kernel is None:
                return ReadPolicyCountsReply()
            counts = await trio.to_thread.run_sync(self._kernel.policy_counts)
        return counts_reply(counts, self._policy_log.denials)

    def denied_packets(self) -> dict[str, int]:
        """Returns the packets that each policy denied here, or would have, by id. Blocks for under a millisecond."""
        with closing(Nftables(table_name(self._prefix))) as nftables:
            return {policy_of_counter(name): packets for name, (packets, _) in nftables.counts().items()}

    def mesh_refusals(self) -> set[tuple[str, str]]:
        """Returns the source and target, in their IPv4 form, of recent connections to members from outside the mesh."""
        prefix = self._index.desired.config.ipv6_prefix if self._index.desired is not None else ""
        refusals = self._policy_log.mesh_refusals()
        return {(ipv4_of(prefix, source), ipv4_of(prefix, target)) for source, target in refusals}

    async def _log_policy_denials(self) -> None:
        try:
            await self._policy_log.run()
        except (NetworkError, OSError) as error:
            log.warning("%s; policies deny and count all the same", error)

    async def observe_path(self, request: ObservePathRequest) -> PathObservation:
        """Inspects a path from this host with live probes, within a few seconds. Raises NetworkError."""
        desired = self._index.desired
        if desired is None:
            raise NetworkError("look at a path: the settings of the cluster's network did not arrive yet")
        return await self._observer.observe(desired, request)

    async def _differences(self) -> tuple[list[str], RulesetChange]:
        async with self._kernel_lock:
            desired = self._index.desired
            if desired is None:
                return [], RulesetChange()
            return await trio.to_thread.run_sync(self._open_kernel().differences, desired)

    async def probe(self, address: str, packet_bytes: int) -> float | None:
        """Measures the round trip of a packet of this size that must not be fragmented."""
        return await self.probes.probe(address, payload_bytes(address, packet_bytes), True)

    @property
    def desired(self) -> DesiredNetwork | None:
        """Returns the state that was applied last."""
        return self._index.desired

    def serves(self, service_id: str) -> bool:
        """Returns whether a service has a ready endpoint."""
        return any(endpoint.ready for endpoint in self._index.endpoints_of(service_id))

    def ports_of(self, service_id: str) -> tuple[Port, ...]:
        frontend = self._index.frontends.get(service_id)
        return frontend.ports if frontend else ()

    def has_endpoints(self, service_id: str) -> bool:
        return bool(self._index.endpoints_of(service_id))

    def ipv6_only_services(self, network_ids: Collection[str]) -> set[str]:
        """Returns the ids of the services in these networks that have an IPv6-only port."""
        return {
            frontend.service_id for frontend in self._ipv6_only_frontends() if set(frontend.networks) & set(network_ids)
        }

    def _ipv6_only_frontends(self) -> list[Frontend]:
        return list(filter(None, map(self._index.frontends.get, self._index.ipv6_only)))

    def needs_ipv6(self, service_id: str, network_ids: Collection[str]) -> bool:
        """Returns whether a service's Compose file enables IPv6, or the service can reach an IPv6-only port."""
        networks = filter(None, map(self._index.networks.get, network_ids))
        if any(network.ipv6_wanted for network in networks) or self.ipv6_only_services(network_ids):
            return True
        return bool(self._index.ipv6_only) and not self._names.reach_of(service_id).isdisjoint(self._index.ipv6_only)

    async def prefer_ipv6(self, task_id: str, address: str) -> None:
        """Lets a task's clients try IPv6 first. Raises NetworkError, OSError."""
        settings = self._shared_settings()
        await self._tasks.with_one(task_id, lambda tasks: tasks.prefer_ipv6(task_id, address, settings))

    async def reset_clients(self, service_id: str, address: str, process_id: int) -> None:
        """Resets the connections to a task of this host, except those of its service's tasks. Raises NetworkError."""
        members = {address, *(member.address for member in self._index.members_of(service_id))}
        prefix = self.desired.config.ipv6_prefix if self.desired else ""
        await self.inside.reset_clients(process_id, members | {ipv6_of(prefix, member) for member in members if prefix})

    def mtu_bytes_to(self, node_id: str) -> int:
        """Returns the overlay's MTU towards a host, or 0 before the first `apply`."""
        if self._kernel is None:
            return 0
        return self._kernel.overlay.path_mtus.get(node_id) or self._kernel.overlay.mtu_bytes

    async def _probe_with_timeout(self, address: str, packet_bytes: int, seconds: float) -> float | None:
        return await self.probes.probe(address, payload_bytes(address, packet_bytes), True, seconds)

    def _network_and_mtus(self) -> tuple[DesiredNetwork, int, int] | None:
        """Returns the desired network with the overlay's and the underlay's MTU, or None if they are not known yet."""
        desired = self._index.desired
        overlay = self._kernel.overlay if self._kernel is not None else None
        if desired is None or overlay is None or not overlay.mtu_bytes:
            return None
        return desired, overlay.mtu_bytes, overlay.underlay_bytes

    async def _apply_path_mtus(self, path_mtus: Mapping[str, int]) -> None:
        async with self._kernel_lock:
            kernel = self._open_kernel()
            desired = self._index.desired
            kernel.overlay.path_mtus = dict(path_mtus)
            if desired is None:
                return
            try:
                await trio.to_thread.run_sync(partial(kernel.overlay.apply, desired, compare=False))
            except NetworkError as error:
                log.warning("set the MTU of paths to hosts: %s; the next check tries again", error)

    async def local_dns_answers(self) -> bool:
        """Returns whether this host's name server answers a local query now."""
        desired = self._index.desired
        if desired is None or not desired.config.dns_domain:
            return True
        return bool((await path_attempts.resolve(None, desired.config.dns_domain)).code)

    def upstream_servers(self) -> tuple[str, ...]:
        """Returns the name servers to which queries for external names are forwarded."""
        return self._upstream.servers()

    def suspect_upstreams(self) -> list[str]:
        """Returns the upstream name servers that left a task's last query unanswered."""
        return self._upstream.suspects()

    def _hosts(self) -> Collection[Host]:
        return self.desired.hosts if self.desired else ()

    def _has_endpoints(self, node_id: str) -> bool:
        return node_id in self._index.endpoint_hosts

    def _addresses_of_hosts(self) -> Collection[str]:
        """Returns the underlay and overlay addresses whose probes are answered."""
        return self._index.host_addresses

    async def remove(self) -> None:
        """Removes all of Fairway's network state from a host that leaves its cluster. Its tasks must have ended."""
        for task_id in await self.list_task_networks():
            await self.delete_task_network(task_id)
        async with self._kernel_lock:
            self._kernel = self._open_kernel()
            self._index = DesiredIndex()  # ends the pings, which would leave by the default route without the overlay
            await trio.to_thread.run_sync(self._kernel.remove)
            self._pending = None
            self._kernel.close()
            self._kernel = None
        self._tasks.close()
        self.inside.close()

    async def _apply_usable(self, desired: DesiredNetwork, retry: bool) -> None:
        if retry and self._faults.faults:
            await self._find_faults(desired)
        try:
            await self._apply_pending(self._advance(desired, retry))
        except NetworkError:
            if not await self._find_faults(desired):
                raise
            self._plan_is_invalid = True
            await self._apply_pending(self._advance(desired, False))
        if self._names.failure:
            raise NetworkError(f"the names cannot be updated: {self._names.failure}")

    def _advance(self, desired: DesiredNetwork, retry: bool) -> DesiredNetwork:
        """Updates the index and DNS to `desired` without its faulty objects, and returns that reduced network."""
        usable = self._faults.usable(desired)
        ipv6_only = self._ipv6_only_frontends()
        change = self._lingering.hold(self._names.advance(self._index, usable, retry), self._index)
        reach_may_differ = change.policies or change.services  # a service may have a policy of its own
        if change.networks or (ipv6_only and reach_may_differ) or self._ipv6_only_frontends() != ipv6_only:
            self.ipv6_needs_changed.set()
        self._pending = self._pending.then(change) if self._pending is not None else change
        return usable

    async def _find_faults(self, desired: DesiredNetwork) -> bool:
        kernel = self._open_kernel()
        return await trio.to_thread.run_sync(self._faults.search, desired, kernel.new_plan, kernel.check_ruleset)

    async def _apply_pending(self, desired: DesiredNetwork) -> None:
        if self._plan_is_invalid:
            self._open_kernel().forget_plan()
            self._pending = (self._pending or Change()).then(DesiredIndex().advance(desired))
            self._plan_is_invalid = False
        if not self._pending:
            return
        kernel = self._open_kernel()
        change = self._pending
        index = self._index
        # The plan counts the changes of network membership, so a retry after a kernel error must not repeat them.
        self._pending = replace(change, memberships=[])
        try:
            warnings = await trio.to_thread.run_sync(kernel.apply, desired, index, change)
        except NetworkError:
            raise
        except Exception as error:
            self._plan_is_invalid = True
            raise NetworkError(f"the firewall cannot be updated: {describe(error)}: {error}") from error
        self._pending = None
        self._tasks.admit(index.tasks)
        self.challenges.repeat(kernel.challenged)
        if change.services:
            self._held_connections.services_changed()
        if change.avoided:
            self._unanswered_connections.backends_avoided()
        # The first change after a restart has `settings` set, and any backend may have gone while the daemon was down.
        if change.withdrawn or change.vanished or change.settings:
            self._unanswered_connections.backends_removed()
        self.counters.connections_forgotten_count += len(change.withdrawn) + len(change.gone)
        for warning in warnings:
            log.warning("%s", warning)

    async def wait_listeners(self, previous: frozenset[Listener], had_firewall: bool) -> None:
        """Waits until the host's own listening sockets differ from `previous`, or `has_firewall` has changed."""
        while self.listeners == previous and self.has_firewall == had_firewall:
            await self._listeners_changed.next.wait()

    def taken_ports(self) -> list[Listener]:
        """Returns the host's own listeners on published ports, except those that are only on loopback."""
        frontends = self._index.frontends.values()
        ports = {(port.protocol, port.published) for frontend in frontends for port in frontend.ports if port.published}
        return sorted(
            listener
            for listener in self.listeners
            if (listener.protocol, listener.port) in ports
            and not is_loopback_address(listener.address)
            and listener.address not in (GATEWAY_ADDRESS, self._tunnel_address)
        )

    def open_ports(self) -> list[Port]:
        """Returns the ports that this host publishes to the network."""
        if self._reinjection_problem():
            return []
        local_services = {task.service_id for task in self._index.tasks.values()}
        ports = {
            (port.published, port.protocol, port.address): port
            for frontend in self._index.frontends.values()
            for port in frontend.ports
            if port.is_open_to_network and (not port.host_mode or frontend.service_id in local_services)
        }
        return [ports[key] for key in sorted(ports)]

    @property
    def has_firewall(self) -> bool:
        """Whether another program's firewall drops incoming connections by default."""
        return self._kernel is not None and self._kernel.firewalls.has_closed_input

    async def _watch_listeners(self) -> None:
        """Polls the host's listening sockets, because the kernel does not announce new ones."""
        await self._applied.wait()
        while True:
            counts = socket_counts()
            rescan_deadline = ticker.next_tick(ticker.IDLE_INTERVAL_S)
            settled = await self._look_at_listeners()
            await ticker.sleep(_LISTENERS_EVERY_SECONDS)
            while settled and counts and trio.current_time() < rescan_deadline and socket_counts() == counts:
                await ticker.sleep(_LISTENERS_EVERY_SECONDS)

    async def _look_at_listeners(self) -> bool:
        """Reads the host's listening sockets. Returns False if they must be read again soon."""
        async with self._kernel_lock:
            if self._index.desired is None:
                return False
            try:
                kernel = self._open_kernel()
                await trio.to_thread.run_sync(kernel.look_at_listeners)
            except NetworkError as error:
                log.warning("leave ports to the host's own programs: %s; the next check tries again", error)
                return False
            if kernel.host_ports.listeners != self.listeners:
                self.listeners = kernel.host_ports.listeners
                self._listeners_changed.set()
            return kernel.host_ports.settled

    async def _send_challenges(self) -> None:
        await self._applied.wait()
        await self.challenges.run()

    async def _end_lingering(self) -> None:
        """Cuts the connections of tasks that have disappeared, once their delay has expired."""
        while True:
            await self._lingering.wait()
            async with self._kernel_lock:
                change = self._lingering.take()
                desired = self._index.desired
                if not change or desired is None:  # the addresses were reused, or the network was removed meanwhile
                    continue
                self._pending = self._pending.then(change) if self._pending is not None else change
                try:
                    await self._apply_pending(desired)
                except NetworkError as error:
                    log.warning("end connections to tasks that are gone: %s; the next check tries again", error)

    async def _check_tasks(self, desired: DesiredNetwork) -> list[str]:
        """Removes what belongs to no task, and recreates the lost interfaces of tasks."""
        settings = self._shared_settings()

        def clean_and_repair(tasks: TaskInterfaces) -> tuple[list[str], list[str]]:
            return tasks.clean(), tasks.mend(desired.tasks, settings)

        # Both steps run together, so that an interface that is deleted meanwhile is not recreated.
        cleaned, repaired = await self._tasks.with_all(clean_and_repair)
        if repaired:
            self.repair_count += 1
            self.ipv6_needs_changed.set()
        return cleaned + repaired

    async def _serve_at_gateway(self, server: NameServer) -> None:
        if self._interim_dns.was_started():  # it knows the names, and this daemon does not yet
            with trio.move_on_after(LIFE_S_MAX):
                await self._applied.wait()
        while True:
            self._dns_restart_requested = trio.Event()
            async with trio.open_nursery() as nursery:
                nursery.start_soon(server.serve, GATEWAY_ADDRESS, self._interim_dns.end)
                await self._dns_restart_requested.wait()
                nursery.cancel_scope.cancel()

    async def _serve_at_tunnel(self, server: NameServer) -> None:
        while True:
            changed = self._tunnel_changed.next
            async with trio.open_nursery() as nursery:
                if self._tunnel_address:
                    nursery.start_soon(server.serve, self._tunnel_address)
                await changed.wait()
                nursery.cancel_scope.cancel()

    @property
    def lacking(self) -> list[str]:
        """Returns a message for each feature of the cluster's network that this host cannot provide."""
        overlay_reason = self._kernel.overlay.ipv6_lacking if self._kernel is not None else ""
        return list(filter(None, [self._no_ipv6_reason or overlay_reason, self._reinjection_problem()]))

    def _reinjection_problem(self) -> str:
        return self._kernel.reinjection.problem if self._kernel is not None else ""

    def _why_no_ipv6(self, desired: DesiredNetwork) -> str:
        return ipv6_support.unsupported_reason(desired, ipv6_support.IPV6_MTU_BYTES_MIN)

    def _shared_settings(self) -> SharedSettings:
        overlay = self._open_kernel().overlay
        return SharedSettings(overlay.mtu_bytes, self._tunnel_address, overlay.ipv6_prefix)

    def _open_kernel(self) -> Kernel:
        if self._kernel is None:
            self._kernel = Kernel(self._prefix, self._state_file, self._run_folder, self._ports)
        return self._kernel
