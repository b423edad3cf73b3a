"""Follows a packet's path through the hosts' observations, and names the first hop that fails. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from daemon.monitoring.doctor.trace import end_hops as hops
from daemon.monitoring.doctor.trace import path_hops as path
from daemon.monitoring.doctor.trace.ends import HOST, NAME, OUTSIDE, SERVICE, UNASSIGNED, Source, Target
from daemon.monitoring.doctor.trace.export_hops import to_export
from daemon.monitoring.doctor.trace.isolation import Verdict
from daemon.monitoring.doctor.trace.walk import HopRecorder
from daemon.state.endpoints import ALL, ENDPOINTS_LABEL
from proto import objects_pb2 as objects
from proto.doctor_pb2 import HOP_OUTCOME_FAILED, HOP_OUTCOME_NOTE, PathObservation, TracePathReply
from proto.rules.paths import Path, path_between


@dataclass(frozen=True)
class Evidence:
    """Holds what is known about a path. For a host that did not answer, the reason replaces the observation."""

    source: Source
    target: Target
    policy: Verdict
    here: PathObservation | str  # of the source's host
    there: Mapping[str, PathObservation | str]  # at the other end, by id of the task there, or of the host
    nodes: Mapping[str, objects.Node]
    tunnel_ports: str  # the underlay's UDP ports, formatted for messages
    partial: bool = False  # the source's host receives only the endpoints that it needs
    sites: objects.Sites | None = None  # of a stretched cluster
    gateways: PathObservation | str = ""  # as the source's host reaches them, if the target is in another region


def trace(evidence: Evidence) -> TracePathReply:
    """Returns every hop, whether the target is reached, and a one-sentence verdict."""
    walk = HopRecorder()
    _walk(evidence, walk)
    reply = TracePathReply(hops=walk.hops)
    failed = next((hop for hop in walk.hops if hop.outcome == HOP_OUTCOME_FAILED), None)
    if failed is None:
        notes = [hop for hop in walk.hops if hop.outcome == HOP_OUTCOME_NOTE]
        reply.reached = True
        reply.verdict = f"{evidence.source.label} reaches {_label(evidence.target)}"
        if notes:
            reply.verdict += f"; but on {notes[0].where}: {notes[0].message}"
            reply.advice = notes[0].advice
    else:
        where = f" on {failed.where}" if failed.where else ""
        reply.verdict = f"{failed.hop}{where}: {failed.message}"
        reply.advice = failed.advice
        if evidence.partial and evidence.source.task is None and evidence.target.backends:
            name = evidence.source.node.meta.name
            reply.advice += (
                f"; {name} knows only the services that its tasks and ports need, "
                f"and `fairway host label {name} {ENDPOINTS_LABEL}={ALL}` lets its own programs reach all"
            )
    return reply


def _label(target: Target) -> str:
    return f"{target.label}:{target.port}" if target.port else target.label


def _walk(evidence: Evidence, walk: HopRecorder) -> None:
    source = evidence.source
    target = evidence.target
    here = evidence.here
    name = source.node.meta.name
    if isinstance(here, str):
        walk.fail("source", name, f"the host {here}", "look at `fairway doctor` and `journalctl -u fairwayd` there")
        return
    hops.source(walk, name, source, here)
    if target.name:
        hops.name(walk, name, target, here, evidence.policy)
    if target.kind == NAME or not (target.addresses or target.backends or target.kind == SERVICE):
        return
    if target.exported is not None:
        to_export(walk, name, target, target.exported, here, evidence.gateways)
        return
    if target.kind == UNASSIGNED:
        walk.fail(
            "address",
            name,
            f"{target.label} is in the cluster's pools, and no service, task or host has it",
            "ask by name: addresses of tasks change; `fairway ps` and `fairway show` list those of now",
        )
        return
    if target.kind == SERVICE:
        hops.balancer(walk, name, target, here)
    hops.policy(walk, name, evidence.policy)
    path.kernel(walk, name, here)
    if target.kind == OUTSIDE:
        path.egress(walk, name, target, here)
    elif target.kind == HOST:
        _to_host(evidence, walk, here)
    for task in target.backends:
        _to_task(evidence, walk, here, task)
    hops.connection(walk, name, target, here, _filters_there(evidence))


def _to_host(evidence: Evidence, walk: HopRecorder, here: PathObservation) -> None:
    node = evidence.target.node
    assert node is not None
    if node.meta.id == evidence.source.node.meta.id:
        return
    there = evidence.there.get(node.meta.id, "was not asked")
    if node.state == objects.NODE_STATE_DOWN:
        walk.fail(
            "host",
            node.meta.name,
            f"the host is down: {node.state_message or 'not heard of'}",
            "look at its power, its network and `systemctl status fairwayd`",
        )
    _trace_overlay(evidence, walk, node, here, there)
    path.peer(walk, node, there, evidence.source.node)


def _to_task(evidence: Evidence, walk: HopRecorder, here: PathObservation, task: objects.Task) -> None:
    source = evidence.source
    node = evidence.nodes.get(task.node_id)
    if node is None:
        walk.fail("peer", "", f"the host of {task.meta.name} is not known", "`fairway ps` shows where it is")
        return
    name = source.node.meta.name
    there = evidence.there.get(task.meta.id, "was not asked")
    local = node.meta.id == source.node.meta.id
    path.route(walk, name, evidence.target, source, node, task, here, there)
    if not local:
        _trace_overlay(evidence, walk, node, here, there)
    if isinstance(there, str):
        walk.fail(
            "peer", node.meta.name, f"the host {there}", "look at `fairway doctor`; its tasks may go on all the same"
        )
        return
    if not local:
        path.peer(walk, node, there, source.node)
    hops.interface(walk, node.meta.name, task, there)
    hops.process(walk, node.meta.name, evidence.target, task, there)


def _trace_overlay(
    evidence: Evidence, walk: HopRecorder, node: objects.Node, here: PathObservation, there: PathObservation | str
) -> None:
    own = evidence.source.node
    sites = evidence.sites
    path.tunnel(walk, own.meta.name, node, here)
    if sites is None or path_between(own, node, True) is Path.DIRECT:
        path.underlay(walk, own.meta.name, node, here)
    else:
        path.sites(walk, own, node, evidence.nodes.get(sites.relay_node_id), here)
    path.overlay(walk, own.meta.name, node, here, there, evidence.tunnel_ports)


def _filters_there(evidence: Evidence) -> list[str]:
    found: dict[str, None] = {}
    ends = {task.meta.id: task.node_id for task in evidence.target.backends}
    for key, there in evidence.there.items():
        node = evidence.nodes.get(ends.get(key, key))
        if not isinstance(there, str) and node is not None and node.meta.id != evidence.source.node.meta.id:
            found |= dict.fromkeys(f"{packet_filter} on {node.meta.name}" for packet_filter in there.other_filters)
    return list(found)
