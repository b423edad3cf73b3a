"""Sends UDP probes between hosts, to check that no firewall blocks the paths that a planned change would need."""

from __future__ import annotations

import contextlib
import os
from collections import defaultdict
from collections.abc import Iterable, Sequence
from typing import Any, NamedTuple

import grpc
import trio

from daemon.node.rpc.fan_out import ask_each
from daemon.node.rpc.peers import Peers
from proto import objects_pb2 as objects
from proto.paths_pb2 import AwaitProbesRequest, SendProbeRequest
from proto.process.grpc_trio import call
from proto.process.sockets import PROBE_BYTES
from proto.rules.paths import SITE_PORT, Path, path_between, public_endpoint, zone_of
from spec.formatting import names_text

PATHS_MAX = 32
PROBING_S = 2.0  # how long a host resends a probe, or waits for probes
ANSWER_S_MAX = 5.0


class HostPair(NamedTuple):
    """Describes the path from one host to another."""

    source: objects.Node
    target: objects.Node


class ProbeResults(NamedTuple):
    """Lists the sending hosts by whether their probes arrived. An inconclusive host is in neither list."""

    arrived: list[str]
    lost: list[str]


def new_dials(nodes: Iterable[objects.Node], before: objects.Node, after: objects.Node) -> list[HostPair]:
    """Returns the paths between ready hosts that a change to one host would need. Pure.

    At most PATHS_MAX are returned, taken from each pair of zones in turn.
    """
    changes_zone = zone_of(after) != zone_of(before)
    if after.state != objects.NODE_STATE_READY or not (
        changes_zone or public_endpoint(after) != public_endpoint(before)
    ):
        return []
    other_nodes = [node for node in nodes if node.meta.id != after.meta.id and node.state == objects.NODE_STATE_READY]
    paths = [HostPair(node, after) for node in other_nodes]
    if changes_zone or not after.public_address:
        paths += [HostPair(after, node) for node in other_nodes]
    by_zones: dict[tuple[str, str], list[HostPair]] = defaultdict(list)
    for path in paths:
        if path_between(path.source, path.target, stretched=True) is Path.PUBLIC:
            by_zones[zone_of(path.source), zone_of(path.target)].append(path)
    ranked_paths = [(rank, path) for group in by_zones.values() for rank, path in enumerate(group)]
    return [path for _, path in sorted(ranked_paths, key=lambda item: item[0])[:PATHS_MAX]]


async def blocked_paths(peers: Peers, paths: Sequence[HostPair]) -> list[str]:
    """Returns a message for each public address that probes did not reach.

    Hosts that cannot be asked to probe, or whose version is too old, are ignored.
    """
    by_target: dict[str, list[HostPair]] = defaultdict(list)
    for path in paths:
        by_target[path.target.meta.id].append(path)
    problems = []

    async def probe(group: list[HostPair]) -> None:
        target = group[0].target
        sources = [path.source for path in group]
        port = target.public_port or SITE_PORT
        if names := (await probe_port(peers, target, sources, target.public_address, port, SITE_PORT)).lost:
            problems.append(
                f"probes from {names_text(names, 'hosts')} do not arrive at {target.meta.name} by "
                f"{target.public_address}, UDP port {port}"
            )

    await ask_each(by_target.values(), probe)
    return sorted(problems)


async def probe_port(
    peers: Peers, target: objects.Node, sources: Sequence[objects.Node], address: str, port: int, own_port: int
) -> ProbeResults:
    """Has the sources send probes to `address` and `port`, while the target waits for them at `own_port`."""
    probes = {os.urandom(PROBE_BYTES): node for node in sources}
    sent_s: dict[bytes, float] = {}

    async def send(probe: bytes) -> None:
        node = probes[probe]
        request = SendProbeRequest(address=address, port=port, probe=probe)
        with contextlib.suppress(grpc.aio.AioRpcError):
            async with peers.temporary_host(node.meta.id, node.address, node.api_port) as stub:
                send_call: Any = stub.SendProbe(request, timeout=ANSWER_S_MAX)
                await call(send_call)
                sent_s[probe] = trio.current_time()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(ask_each, probes, send)
        try:
            async with peers.temporary_host(target.meta.id, target.address, target.api_port) as stub:
                request = AwaitProbesRequest(probes=probes, ipv6=":" in target.address, port=own_port)
                await_call: Any = stub.AwaitProbes(request, timeout=ANSWER_S_MAX)
                arrived_probes = probes.keys() & set((await call(await_call)).probes)
                wait_ended_s = trio.current_time()
                missing_probes = probes.keys() - arrived_probes
        except grpc.aio.AioRpcError:
            arrived_probes = set()
            missing_probes = set()
        if not missing_probes:
            nursery.cancel_scope.cancel()
    # A probe counts as lost only if it was sent while the target was waiting.
    lost_probes = (
        probe for probe in missing_probes & sent_s.keys() if abs(sent_s[probe] - wait_ended_s) < PROBING_S / 2
    )
    return ProbeResults(
        *(sorted(probes[probe].meta.name for probe in group) for group in (arrived_probes, lost_probes))
    )
