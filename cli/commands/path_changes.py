"""Checks a change of a host's zone or public address: probes the new network paths, and reports its effects.

A cluster is "stretched" once a host has a public address. Its zones then reach each other through a tunnel.
"""

from __future__ import annotations

from copy import deepcopy

from cli import questions
from cli.printing import output
from connection.cluster import Cluster
from connection.failure import CommandFailed
from connection.transport.call_errors import is_unimplemented
from proto.control_pb2 import GetClusterReply, GetClusterRequest, ProbePathsRequest, UpdateNodeRequest
from proto.rules.paths import (
    SITE_PORT,
    address_from,
    is_stretched,
    parse_public_endpoint,
    public_endpoint,
    zone_of,
)
from spec.formatting import names_text

NAMES_SHOWN_MAX = 20


def confirm_path_change(
    cluster: Cluster, operation: str, change: UpdateNodeRequest, flag: str, *, confirmed: bool
) -> None:
    """Warns about the change's effects, and asks for confirmation on a terminal.

    Raises CommandFailed if the user declines. Without a terminal, raises it only if a new path is blocked and the
    cluster is strict. `flag` names the option that skips the confirmation.
    """
    try:
        blocked_paths = list(cluster.read(operation).ProbePaths(ProbePathsRequest(change=change)).blocked)
    except CommandFailed as failure:
        if not is_unimplemented(failure.__cause__):
            raise
        blocked_paths = []
    if not blocked_paths and not change.HasField("public_address"):
        return
    state = cluster.read(operation).GetCluster(GetClusterRequest())
    effects = _effects(state, change.node, change.public_address) if change.HasField("public_address") else []
    for warning in (*effects, *blocked_paths):
        output.warn(warning)
    if confirmed or not (effects or blocked_paths):
        return
    if questions.has_terminal():
        if not questions.agrees("Go on?"):
            raise CommandFailed(operation, "nothing was changed")
    elif blocked_paths and state.cluster.strict:
        advice = f"check the address and open that port, or go on with {flag}"
        raise CommandFailed(operation, f"nothing was changed, since hosts would be cut off: {advice}")


def _effects(state: GetClusterReply, name: str, address: str) -> list[str]:
    """Returns warnings about a new public address, or none if the cluster will reject the node or address anyway."""
    old_node = next((node for node in state.nodes if name in (node.meta.name, node.meta.id)), None)
    if old_node is None:
        return []
    new_node = deepcopy(old_node)
    was_stretched = is_stretched(state.cluster)
    try:
        new_node.public_address, new_node.public_port = parse_public_endpoint(address) if address else ("", 0)
    except ValueError:
        return []
    if public_endpoint(new_node) == public_endpoint(old_node):
        return []
    stretched = was_stretched or bool(address)
    other_nodes = [node for node in state.nodes if node is not old_node]
    warnings = []
    if remote_names := sorted(
        node.meta.name for node in other_nodes if stretched and zone_of(node) != zone_of(old_node)
    ):
        route = (
            f"at {public_endpoint(new_node)} (UDP {new_node.public_port or SITE_PORT})"
            if address
            else "only if it dials out"
        )
        warnings.append(
            f"{names_text(remote_names, 'hosts', NAMES_SHOWN_MAX)} in other zones will reach {old_node.meta.name} "
            f"{route}, through the tunnel between sites; hosts of one network belong in one zone"
        )
    nodes_before_and_after = [(old_node, new_node), *((node, node) for node in other_nodes)]
    unreachable_nodes = (
        old
        for old, new in nodes_before_and_after
        if address_from(None, old, was_stretched) and not address_from(None, new, stretched)
    )
    if names := sorted(node.meta.name for node in unreachable_nodes):
        warnings.append(
            f"{names_text(names, 'hosts', NAMES_SHOWN_MAX)} will have no address for the outside: DNS names of the "
            "cluster, new hosts and other regions use only hosts with a public one"
        )
    return warnings
