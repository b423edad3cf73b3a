"""Checks whether the cluster keeps its quorum after the loss of a host. Pure."""

from __future__ import annotations

from collections.abc import Mapping

from proto.objects_pb2 import Node

VOTERS_FOR_FAILOVER_MIN = 3


def few_voters(nodes: Mapping[str, Node]) -> list[Node]:
    """Returns the voters if they are so few that the cluster needs each of them; otherwise none."""
    voters = [node for node in nodes.values() if node.voter]
    return sorted(voters, key=lambda node: node.meta.name) if len(voters) < VOTERS_FOR_FAILOVER_MIN else []


def few_voters_warning(nodes: Mapping[str, Node]) -> str:
    """Returns a warning for volumes that fail over; empty if the cluster can lose any one host."""
    if not (names := " or ".join(node.meta.name for node in few_voters(nodes))):
        return ""
    return (
        f"with fewer than three voters nothing fails over from {names}, and the loss or reboot of {names} can stop "
        "the tasks on other hosts too; add hosts of role voter until there are three"
    )


def why_no_majority_without(node_id: str, nodes: Mapping[str, Node]) -> str:
    """Returns why nothing fails over from that host; empty if the cluster can do without its vote."""
    if all(node.meta.id != node_id for node in few_voters(nodes)):
        return ""
    return f"with fewer than three voters, the cluster has no leader without {nodes[node_id].meta.name}"
