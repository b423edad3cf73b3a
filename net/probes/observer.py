"""Diagnoses this host's end of a network path between tasks or hosts, with kernel lookups and time-limited probes.

The protobuf fields that end in `_right` say whether a kernel entry is correct, and `there` whether an object exists.
"""

from __future__ import annotations

import struct
import time
from collections.abc import Awaitable, Callable, Collection
from pathlib import Path

import trio

from net.addresses import tunnel_interface
from net.differences import FORWARDING_ENTRY, NEIGHBOUR, Difference
from net.errors import NetworkError
from net.model import Counters, DesiredNetwork, Host
from net.neighbours.filters import other_filters
from net.netlink import links, routes
from net.netlink.routes import pack_address
from net.netlink.socket import NETLINK_ROUTE, Netlink, Request, attribute_map, string
from net.nftables.ruleset import RulesetChange
from net.probes import attempts as path_attempts
from net.tasks import inspect as task_end
from net.tasks.route_lookup import look_up
from proto.doctor_pb2 import (
    ObservePathRequest,
    PathObservation,
    PeerObservation,
    ProbeResult,
    RouteLookup,
    TaskEnd,
    TunnelObservation,
)

# Takes (address, bytes), and returns the round trip in seconds or None.
Probe = Callable[[str, int], Awaitable[float | None]]

PROBES = 3
SMALL_BYTES = 64
TARGETS_MAX = 16  # the limit on each of a request's addresses, hosts and connections
RECENT_DRIFT_SECONDS = 60.0
_STATISTICS_64 = 23
_NEIGHBOUR_HEADER = struct.Struct("=BBHiHBB")
_PERMANENT = 0x80
_FAILED = 0x20
_IP_UDP_BYTES = {4: 28, 6: 48}
_CONNTRACK = Path("/proc/sys/net/netfilter")
_FULL_FRACTION = 0.98


class PathObserver:
    """Observes paths from this host.

    `prefix` starts the names of Fairway's interfaces. `differences` returns how the kernel's overlay and nftables
    ruleset differ from the desired ones ("drift"), without repairing them.
    """

    def __init__(
        self,
        prefix: str,
        run_folder: Path,
        counters: Counters,
        probe: Probe,
        differences: Callable[[], Awaitable[tuple[list[str], RulesetChange]]],
    ) -> None:
        self._prefix = prefix
        self._run_folder = run_folder
        self._counters = counters
        self._probe = probe
        self._differences = differences

    async def observe(self, desired: DesiredNetwork, request: ObservePathRequest) -> PathObservation:
        """Gathers the requested observations. Unavailable ones are omitted or replaced by an explanation."""
        observation = PathObservation()
        differences = await self._compare(request, observation)
        namespace: Path | None = None
        if request.task_id:
            address = next((task.address for task in desired.tasks if task.task_id == request.task_id), "")
            observation.task.CopyFrom(await self._task(request, address))
            if observation.task.namespace_there:
                namespace = task_end.namespace_of(self._run_folder, request.task_id)
        source = observation.task.address if request.task_id else ""
        await trio.to_thread.run_sync(self._look_up, desired, request, source, differences, observation)
        async with trio.open_nursery() as nursery:
            if request.name and (namespace is not None or not request.task_id):
                nursery.start_soon(self._resolve, namespace, request.name, desired.config.dns_domain, observation)
            nursery.start_soon(self._probe_peers, desired, observation)
            for target in request.connects[:TARGETS_MAX]:
                if namespace is not None or not request.task_id:
                    nursery.start_soon(
                        self._connect, namespace, request.protocol, target.address, target.port, observation
                    )
        target_addresses = [target.address for target in request.connects]
        observation.connects.sort(key=lambda attempt: target_addresses.index(attempt.address))
        return observation

    async def _task(self, request: ObservePathRequest, address: str) -> TaskEnd:
        if not address:
            return TaskEnd(known=False)
        return await trio.to_thread.run_sync(
            task_end.look_at, self._run_folder, self._prefix, request.task_id, address, request.protocol or "tcp"
        )

    async def _compare(self, request: ObservePathRequest, observation: PathObservation) -> Collection[str]:
        try:
            descriptions, change = await self._differences()
        except NetworkError as error:
            observation.differences.append(str(error))
            return ()
        observation.differences.extend([*descriptions, *change.describe()])
        observation.broken_rules.extend(change.broken())
        for vip in request.vips:
            observation.vip_differences.extend(describe_vip_changes(vip, change))
        since = time.time() - RECENT_DRIFT_SECONDS
        observation.recent_drift.extend(
            f"{time.time() - drift_time:.0f} s ago: {drift}"
            for drift_time, drift in self._counters.recent_drift
            if drift_time > since
        )
        return descriptions

    def _look_up(
        self,
        desired: DesiredNetwork,
        request: ObservePathRequest,
        source: str,
        differences: Collection[str],
        observation: PathObservation,
    ) -> None:
        observation.forwarding = _read_int("/proc/sys/net/ipv4/ip_forward") == 1
        observation.conntrack_full = conntrack_full()
        observation.other_filters.extend(other_filters())
        device = observation.task.interface if request.task_id else ""
        with Netlink(NETLINK_ROUTE) as netlink:
            observation.tunnel.CopyFrom(_tunnel(netlink, tunnel_interface(self._prefix), desired.local.address))
            for address in request.addresses[:TARGETS_MAX]:
                origin = (source, device) if source and _family(source) == _family(address) else ("", "")
                decision = look_up(netlink, address, *origin)
                observation.routes.append(
                    RouteLookup(
                        address=address,
                        device=decision.device,
                        gateway=decision.gateway,
                        error=decision.error,
                        mtu_bytes=decision.mtu_bytes,
                    )
                )
            hosts = {host.node_id: host for host in desired.hosts}
            for node_id in request.node_ids[:TARGETS_MAX]:
                if node_id in hosts and node_id != desired.local.node_id:
                    observation.peers.append(
                        _peer(netlink, tunnel_interface(self._prefix), hosts[node_id], differences)
                    )

    async def _resolve(self, namespace: Path | None, name: str, domain: str, observation: PathObservation) -> None:
        """Resolves the name as given, and then below the cluster's domain, which is in the tasks' search list."""
        answer = await path_attempts.resolve(namespace, name)
        if not answer.addresses and "." in name and domain and not name.endswith(domain):
            qualified_answer = await path_attempts.resolve(namespace, f"{name}.{domain}")
            answer = qualified_answer if qualified_answer.addresses else answer
        observation.name.CopyFrom(answer)

    async def _connect(
        self, namespace: Path | None, protocol: str, address: str, port: int, observation: PathObservation
    ) -> None:
        observation.connects.append(await path_attempts.connect(namespace, protocol or "tcp", address, port))

    async def _probe_peers(self, desired: DesiredNetwork, observation: PathObservation) -> None:
        hosts = {host.node_id: host for host in desired.hosts}
        large_bytes = observation.tunnel.mtu_bytes
        async with trio.open_nursery() as nursery:
            for peer in observation.peers:
                host = hosts[peer.node_id]
                for result, address, size_bytes in (
                    (peer.underlay, host.address, SMALL_BYTES),
                    (peer.overlay, host.tunnel_address, SMALL_BYTES),
                    (peer.overlay_large, host.tunnel_address, large_bytes or SMALL_BYTES),
                ):
                    # Use the route's MTU if it is smaller than the device's.
                    result.size_bytes = min(size_bytes, result.size_bytes or size_bytes)
                    nursery.start_soon(send_probes, self._probe, address, result)


async def send_probes(probe: Probe, address: str, result: ProbeResult) -> None:
    """Sends PROBES probes of `result.size_bytes`, and records the answers in `result`."""

    async def send_one() -> None:
        seconds = await probe(address, result.size_bytes)
        if seconds is not None:
            result.answered += 1
            result.latency_seconds = min(seconds, result.latency_seconds or seconds)

    async with trio.open_nursery() as nursery:
        for _ in range(PROBES):
            result.sent += 1
            nursery.start_soon(send_one)


def payload_bytes(address: str, packet_bytes: int) -> int:
    """Returns the payload size of a UDP datagram in an IP packet of `packet_bytes`."""
    return packet_bytes - _IP_UDP_BYTES[6 if ":" in address else 4]


def describe_vip_changes(vip: str, change: RulesetChange) -> list[str]:
    """Describes the parts of a ruleset change that concern a VIP."""
    key = pack_address(vip)
    descriptions = []
    for verb, sets in (("lacks", change.new_elements), ("has too much:", change.removed_elements)):
        for name, elements in sets.items():
            count = sum(1 for element in elements if key in element)
            if count:
                descriptions.append(f"the kernel {verb} {count} entries of {vip} in {name}")
    descriptions += [f"chain {name} has other rules" for name in change.rewritten_chains]
    return descriptions


def connection_count() -> tuple[int, int]:
    """Returns the size and capacity of the conntrack table, or 0 where unavailable."""
    return _read_int(_CONNTRACK / "nf_conntrack_count"), _read_int(_CONNTRACK / "nf_conntrack_max")


def conntrack_full() -> bool:
    """Returns whether the conntrack table is nearly full. A full one drops new connections."""
    count, limit = connection_count()
    return limit > 0 and count >= _FULL_FRACTION * limit


def _tunnel(netlink: Netlink, name: str, underlay_address: str) -> TunnelObservation:
    observation = TunnelObservation(device=name)
    body = struct.pack("=BBHiII", 0, 0, 0, 0, 0, 0) + string(3, name)
    reply = netlink.get(Request(links.GETLINK, 0, body, f"look up link {name}"))
    if reply is not None:
        link = attribute_map(reply.body, 16)
        observation.there = True
        observation.up = bool(struct.unpack_from("=I", reply.body, 8)[0] & links.UP)
        observation.mtu_bytes = struct.unpack("=I", link[4])[0]
        if _STATISTICS_64 in link:
            observation.received_packets, observation.sent_packets = struct.unpack_from("=QQ", link[_STATISTICS_64])
    return observation


def _peer(netlink: Netlink, tunnel: str, host: Host, differences: Collection[str]) -> PeerObservation:
    observation = PeerObservation(node_id=host.node_id)
    link_reply = netlink.get(links.get_link(tunnel))
    if link_reply is None:
        observation.error = f"the device {tunnel} is missing"
        return observation
    number = links.read_link(link_reply).number
    neighbours = (routes.read_neighbour(reply) for reply in netlink.dump(routes.list_neighbours(number)))
    macs = {
        neighbour.address: neighbour.mac
        for neighbour in neighbours
        if neighbour is not None and neighbour.device == number
    }
    entries = (routes.read_forwarding(reply) for reply in netlink.dump(routes.list_forwardings(number)))
    host_by_mac = {entry.mac: entry.address for entry in entries if entry is not None and entry.device == number}
    # The correct values depend on encryption and the address family, so they are not computed here. An entry counts as
    # wrong if `differences` mentions it.
    wrong_entries = {
        (difference.kind, word)
        for difference in differences
        if isinstance(difference, Difference)
        for word in difference.split()
    }
    observation.neighbour = macs.get(host.tunnel_address, "")
    observation.neighbour_right = bool(observation.neighbour) and (NEIGHBOUR, host.tunnel_address) not in wrong_entries
    observation.forwarding = host_by_mac.get(host.tunnel_mac, "")
    observation.forwarding_right = (
        bool(observation.forwarding) and (FORWARDING_ENTRY, host.tunnel_mac) not in wrong_entries
    )
    decision = look_up(netlink, host.tunnel_address)
    observation.route_right = decision.device == tunnel
    observation.overlay_large.size_bytes = decision.mtu_bytes
    observation.route = decision.error or f"by {decision.device}" + (
        f" via {decision.gateway}" if decision.gateway else ""
    )
    observation.underlay_neighbour = underlay_neighbour(netlink, host.address)
    return observation


def underlay_neighbour(netlink: Netlink, address: str) -> str:
    """Describes an underlay address's neighbour entry if it is static or has failed. Otherwise returns ""."""
    device = look_up(netlink, address).device
    link_reply = netlink.get(links.get_link(device)) if device else None
    if link_reply is None:
        return ""
    for reply in netlink.dump(routes.list_neighbours(links.read_link(link_reply).number)):
        _, _, _, _, state, _, _ = _NEIGHBOUR_HEADER.unpack_from(reply.body)
        fields = attribute_map(reply.body, _NEIGHBOUR_HEADER.size)
        if fields.get(1) != pack_address(address):
            continue
        if state & _PERMANENT:
            return f"the entry of {address} in {device}'s neighbour table was set by hand, to {fields[2].hex(':')}"
        if state & _FAILED:
            return f"nobody on {device} answers for {address} (its neighbour entry has failed)"
    return ""


def _family(address: str) -> int:
    return 6 if ":" in address else 4


def _read_int(path: str | Path) -> int:
    try:
        return int(Path(path).read_text())
    except (OSError, ValueError):
        return 0
