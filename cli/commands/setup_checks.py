"""Waits for new voters after `init HOST` and `host add`, and reports options that an existing cluster ignores."""

from __future__ import annotations

import ipaddress
from collections.abc import Iterator, Mapping

from cli.commands.encryption import ENCRYPTIONS
from cli.commands.tokens import ROLES
from cli.printing import output
from cli.progress.waiting import waiting
from connection.cluster import Cluster
from proto import control_pb2, objects_pb2
from proto.rules.voters import wanted_count
from spec.formatting import names_text

VOTES_MS_MAX = 60_000


def wait_for_votes(cluster: Cluster) -> None:
    """Waits until the expected number of hosts are Raft voters.

    A successful join does not prove this, since a host can join although its Raft port is unreachable.
    """
    operation = "give the new hosts their votes"
    interrupt_note = "The leader keeps trying; see `fairway raft status`"
    with waiting(cluster, operation, VOTES_MS_MAX, interrupt_note) as wait:
        for state in wait.poll(lambda: cluster.read(operation).GetCluster(control_pb2.GetClusterRequest())):
            live_nodes = (node for node in state.nodes if node.state != objects_pb2.NODE_STATE_DOWN)
            candidates = [node for node in live_nodes if node.role == objects_pb2.NODE_ROLE_VOTER]
            non_voting = [node for node in candidates if node.meta.id not in state.voters]
            vote_count = sum(node.meta.id in state.voters for node in state.nodes)
            if not non_voting or vote_count >= wanted_count(len(candidates)):
                break
            names = names_text([node.meta.name for node in non_voting], "hosts")
            problem = f"no vote yet for {names}; the leader must reach TCP port {non_voting[0].raft_port} of each"
            wait.unfinished = f"{problem}. {interrupt_note}"
    if non_voting and vote_count == 1:
        output.warn(
            f"of two voters only one votes: {non_voting[0].meta.name} has no current copy of the cluster's state and "
            "cannot take over. Add a third, or keep backups (`fairway cluster export`)"
        )
    elif non_voting and vote_count > len(candidates) - len(non_voting):
        output.warn("a voter is down; another host gets its vote after some minutes, or once you remove it")


def cluster_differences(cluster: objects_pb2.Cluster, request: control_pb2.InitialiseRequest) -> Iterator[str]:
    """Yields a message for each option of a repeated `init` that differs from the existing cluster."""
    if request.strict and not cluster.strict:
        yield "the cluster is not strict; `fairway strict` changes that"
    if request.network.encryption == ENCRYPTIONS["wireguard"] != cluster.network.encryption:
        yield "the cluster does not encrypt; `fairway network encryption set wireguard` changes that"
    for option, field in (("address-pool", "host_pool"), ("vip-pool", "vip_pool")):
        requested = getattr(request.network, field)
        actual = getattr(cluster.network, field)
        if not requested or _contains(actual, requested):  # the pool may have been enlarged since the first `init`
            continue
        if _contains(requested, actual):
            yield f"the cluster has --{option} {actual}; `fairway network grow --{option} {requested}` changes that"
        else:
            yield (
                f"the cluster keeps --{option} {actual}. If it holds nothing that you need, end it with "
                "`fairway leave --force` on each host, the first one last, and run this command again"
            )


def _contains(outer: str, inner: str) -> bool:
    try:
        return ipaddress.IPv4Network(inner).subnet_of(ipaddress.IPv4Network(outer))
    except ValueError:
        return False


def node_differences(node: objects_pb2.Node, role: str | None, labels: Mapping[str, str]) -> Iterator[str]:
    """Yields a message for each option of a repeated `host add` that differs from the existing node."""
    name = node.meta.name
    if role and ROLES[role] != node.role:
        remedy = f"`fairway host promote {name}` changes that" if role == "voter" else "remove it and add it again"
        yield f"{name} is not a {role}; {remedy}"
    if missing_labels := [
        f"{key}={value}" for key, value in sorted(labels.items()) if node.meta.labels.get(key) != value
    ]:
        yield f"{name} keeps its labels; to set these, run `fairway host label {name} {' '.join(missing_labels)}`"
