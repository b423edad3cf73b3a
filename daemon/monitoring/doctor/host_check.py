"""Examines this host within a second or two: collects facts and evaluates them with health/topics/machine.py."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from typing import Any

import trio

from daemon.leader.leadership import Leadership
from daemon.leader.reports.conditions import FAILING_PATH_KINDS
from daemon.monitoring.doctor.host_context import HostContext
from daemon.monitoring.health.topics.machine import CHECKS, MACHINE_CHECKS, RECENT_DRIFT_S, HostFacts, host_findings
from daemon.monitoring.health.topics.open_ports import closed_ports
from daemon.monitoring.health.topics.sites import SiteFacts, configured_findings, site_findings, small_path_findings
from daemon.node.host.description import fairway_version
from daemon.node.host.listeners import THE_KERNEL
from daemon.node.host.state_advice import consensus_problem, state_advice
from daemon.node.host.system import Survey, System, Usage
from daemon.node.identity.certificates import validity_unix_ms
from net.errors import KernelError
from net.model import Port
from net.neighbours.port_access import PortAccess
from net.network import Network
from net.probes.plan import SMALL_PACKET_BYTES
from proto.doctor_pb2 import ExamineReply, Finding
from proto.objects_pb2 import NodeCondition
from proto.process import background_loops, clock, damaged
from spec.http.service import INGRESS_PORTS

ROUND_TRIPS = 3
MEASURING_S_MAX = 1.0
_ROUTE_PORTS = [Port(protocol, port, port) for protocol, port in INGRESS_PORTS]


class HostCheck:
    """Examines this host. Outside a cluster `context` is None, and only the machine is checked."""

    def __init__(
        self,
        system: System,
        context: HostContext | None,
        failing_paths: Callable[[], list[NodeCondition]],
        cleanup_advice: Callable[[], Mapping[int, str]] = dict,
    ) -> None:
        """`cleanup_advice` returns advice on freeing space, by device."""
        self._system = system
        self._context = context
        self._failing_paths = failing_paths
        self._cleanup_advice = cleanup_advice

    async def examine(self) -> ExamineReply:
        """Examines the host. Its problems become findings and never raise."""
        context = self._context
        address = context.address() if context is not None else ""
        desired = context.network.desired if context is not None else None
        pools = (desired.config.host_pool, desired.config.vip_pool) if desired is not None else ()
        survey = await trio.to_thread.run_sync(self._system.survey, address, pools)
        facts = await self._facts(address, survey)
        round_trips_ms = await _voter_round_trips_ms(context) if context is not None else {}
        return ExamineReply(
            findings=[*host_findings(facts), *survey.vulnerabilities, *_site_findings(context)],
            checks=[check.name for check in (CHECKS if context is not None else MACHINE_CHECKS)],
            voter_round_trips_ms=round_trips_ms,
            closed_ports=closed_ports(facts.published_ports),
            clock_unix_ms=clock.unix_ms(),
            fairway_version=fairway_version(),
            containerd_version=context.runtime.version if context is not None else "",
        )

    async def _facts(self, address: str, survey: Survey) -> HostFacts:
        usage = await trio.to_thread.run_sync(self._system.usage)
        facts: dict[str, Any] = {
            "missing_features": survey.missing_features,
            "disks": usage.disks,
            "memory_available_bytes": usage.memory_available_bytes,
            "memory_bytes": usage.memory_bytes,
            **table_facts(usage),
            "clock_unsynchronised": survey.clock_unsynchronised,
            "restic_missing": survey.restic_missing,
            "proxy_error": survey.proxy_error,
            "foreign_firewalls": survey.filters,
            "blocking_firewalls": survey.blocking_firewalls,
            "other_programs": survey.other_programs,
            "address": address,
            "address_conflict": survey.address_conflict,
            "address_missing": survey.address_missing,
            "in_cluster": self._context is not None,
        }
        if self._context is None:
            facts["containerd_error"] = await trio.to_thread.run_sync(self._system.containerd_error)
        else:
            facts |= {"forwarding": survey.forwarding, **await self._facts_of_member(self._context)}
            facts["disks"] = [*{disk.device: disk for disk in (*self._context.disks(), *usage.disks)}.values()]
        return HostFacts(**facts)

    async def _facts_of_member(self, context: HostContext) -> dict[str, Any]:
        """Returns the fields of HostFacts that exist only on a host that belongs to a cluster."""
        network = context.network
        now_s = clock.unix_s()
        upstreams = network.upstream_servers()
        has_routes = network.desired is not None and network.desired.has_routes
        facts: dict[str, Any] = {
            **alert_facts(context),
            "volumes": context.volumes(),
            "containerd_error": context.runtime.error,
            "drift": [
                (now_s - at, message) for at, message in network.counters.recent_drift if now_s - at < RECENT_DRIFT_S
            ],
            "path_problems": [*self._path_problems(context)],
            "name": context.identity.membership.node_name,
            "upstreams": upstreams,
            "ports_taken": await trio.to_thread.run_sync(self._ports_taken, network),
            "published_ports": await trio.to_thread.run_sync(self._port_access, network.open_ports()),
            "route_ports": await trio.to_thread.run_sync(self._port_access, _ROUTE_PORTS if has_routes else []),
            "obeys_firewall": network.desired is not None and network.desired.config.obeys_firewall,
            "quarantined_files": [
                *map(str, await trio.to_thread.run_sync(damaged.quarantined_in, context.identity.folder.parent))
            ],
            "cleanup_advice": self._cleanup_advice(),
            "overload": term.overload() if (term := context.leadership and context.leadership.current) else None,
        }
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._ask_upstreams, upstreams, facts)
            nursery.start_soon(self._check_local_dns, network, facts)
        return facts

    def _path_problems(self, context: HostContext) -> Iterator[tuple[str, str]]:
        for path in self._failing_paths():
            if path.kind in FAILING_PATH_KINDS:
                peer = context.view.node(path.node_id)
                yield peer.meta.name if peer is not None else path.node_id, path.message

    def _port_access(self, ports: list[Port]) -> list[PortAccess]:
        try:
            return self._system.port_access(ports) if ports else []
        except KernelError:  # a reload has deleted a set that was to be read
            return list(map(PortAccess, ports))

    def _ports_taken(self, network: Network) -> list[str]:
        listeners = self._system.listeners().describe(network.taken_ports())
        return [f"{listener.port}/{listener.protocol} ({listener.program or THE_KERNEL})" for listener in listeners]

    async def _ask_upstreams(self, upstreams: tuple[str, ...], facts: dict[str, Any]) -> None:
        facts["upstreams_silent"] = await self._system.silent_upstreams(upstreams)

    async def _check_local_dns(self, network: Network, facts: dict[str, Any]) -> None:
        facts["local_dns_ok"] = await network.local_dns_answers()


def _site_findings(context: HostContext | None) -> Iterator[Finding]:
    if context is None or context.tunnel is None or context.config is None:
        return
    config = context.config
    peer_addresses = context.tunnel.peer_addresses
    yield from configured_findings(
        config.host.public_address, peer_addresses.own or context.view.node(peer_addresses.node_id)
    )
    if (desired := context.network.desired) is not None and desired.config.ipv6_prefix:
        yield from small_path_findings(
            {node.meta.name: context.network.mtu_bytes_to(node.meta.id) for node in context.view.nodes}
        )
    if peer_addresses.sites is not None and (local_node := peer_addresses.own) is not None:
        listen_addresses = {"api": config.api.listen_address}
        if context.member is not None:
            listen_addresses |= {"raft": config.raft.listen_address, "join": config.join.listen_address}
        mtu_bytes = {node.meta.id: context.network.mtu_bytes_to(node.meta.id) for node in peer_addresses.nodes}
        relay = peer_addresses.nodes.get(peer_addresses.sites.relay_node_id)
        problem = context.tunnel.problem
        yield from site_findings(
            SiteFacts(
                local_node, peer_addresses.nodes, relay, mtu_bytes, problem, context.connected(), listen_addresses
            )
        )


def alert_facts(context: HostContext) -> dict[str, Any]:
    """Returns the fields of HostFacts that alerts use and that are known without inspecting the machine."""
    return {
        "certificate_left_ms": validity_unix_ms(context.identity.certificate)[1] - clock.unix_ms(),
        "renewal_problem": context.renewal.problem,
        "backup_problem": context.backups.current_problem() if context.backups is not None else "",
        "network_error": context.network_agent.error,
        "loops_failing": _loops_failing(context.leadership),
        "background_loops_failing": background_loops.failing_loops(),
        **_consensus_facts(context),
    }


def table_facts(usage: Usage) -> dict[str, Any]:
    """Returns the fields of HostFacts that say how full the kernel's tables are."""
    return {
        "own_descriptors": usage.own_descriptors,
        "own_descriptors_max": usage.own_descriptors_max,
        "descriptors": usage.descriptors,
        "descriptors_max": usage.descriptors_max,
        "connections": usage.connections,
        "connections_max": usage.connections_max,
    }


def _consensus_facts(context: HostContext) -> dict[str, Any]:
    if context.member is None:
        return {}
    status = context.member.status()
    return {
        "raft_error": consensus_problem(status, context.connected()),
        "raft_disk_full": status.disk_full,
        "raft_advice": state_advice(status, context.identity, context.view),
    }


def _loops_failing(leadership: Leadership | None) -> list[tuple[str, float, str]]:
    if leadership is None or leadership.current is None:
        return []
    failing = leadership.current.failing
    return [
        (name, clock.unix_s() - failure.since_unix_ms / 1000, failure.error)
        for name, failure in sorted(failing.items())
    ]


async def _voter_round_trips_ms(context: HostContext) -> dict[str, int]:
    """Measures round trips from this voter to the others, taking the shortest of a few to ignore brief load."""
    desired = context.network.desired
    round_trips_ms: dict[str, int] = {}
    voters = {node.meta.id for node in context.view.nodes if node.voter}
    if desired is None or desired.local.node_id not in voters:
        return {}

    async def measure(node_id: str, address: str) -> None:
        for _ in range(ROUND_TRIPS):
            if (seconds := await context.network.probe(address, SMALL_PACKET_BYTES)) is not None:
                round_trips_ms[node_id] = min(round(seconds * 1000), round_trips_ms.get(node_id, 1 << 31))

    with trio.move_on_after(MEASURING_S_MAX):
        async with trio.open_nursery() as nursery:
            for host in desired.hosts:
                if host.node_id in voters and host is not desired.local:
                    nursery.start_soon(measure, host.node_id, host.tunnel_address)
    return round_trips_ms
