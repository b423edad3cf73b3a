"""Checks that servers can form or join the cluster, before `init HOST` and `host add` install anything on them.

`server.given` is a server's name as the user typed it. A Cluster is an API connection: `cluster` leads to the cluster,
and `host` to the daemon of one server.
"""

from __future__ import annotations

import argparse
import contextlib
import os
from collections.abc import Callable, Sequence

from cli import installing
from cli.commands import port_check
from cli.commands.cluster import initialise_request
from cli.commands.host_names import require_free_names, require_name_applies
from connection import contexts
from connection.cluster import Cluster
from connection.failure import CommandFailed, raise_all
from connection.transport.targets import Target
from proto import control_pb2, objects_pb2
from proto.rules.voters import COUNTS

VOTERS_BY_DEFAULT_MAX = max(COUNTS)
_ConnectionTo = Callable[[installing.Server], Cluster]
_IN_ANOTHER_CLUSTER = (
    "it is the host {} of another cluster ({}), which may need it. Check with `fairway context ls` that you are "
    "using the right context. To move the host, drain and remove it in that cluster first. If that cluster is gone, "
    "run `fairway leave --force` on the host"
)


def connections(stack: contextlib.ExitStack) -> _ConnectionTo:
    """Returns a function that gives each server one connection to its daemon, which `stack` closes."""
    by_url: dict[str, Cluster] = {}

    def connection_to(server: installing.Server) -> Cluster:
        if server.url not in by_url:
            by_url[server.url] = stack.enter_context(contextlib.closing(Cluster(Target(addresses=[server.url]))))
        return by_url[server.url]

    return connection_to


def membership(server: installing.Server, connection_to: _ConnectionTo) -> control_pb2.LocalStatusReply:
    """Returns the server's status, or an empty status if it has no Fairway or is in no cluster."""
    if not server.is_installed:
        return control_pb2.LocalStatusReply()
    return cluster_of(connection_to(server), f"check {server.given}")


def status_of(host: Cluster, operation: str) -> control_pb2.LocalStatusReply:
    status: control_pb2.LocalStatusReply = host.ask_local(operation).Status(control_pb2.LocalStatusRequest())
    return status


def cluster_of(host: Cluster, operation: str) -> control_pb2.LocalStatusReply:
    """Returns the host's status, or an empty status if it is not a cluster member."""
    status = status_of(host, operation)
    return status if status.phase in ("member", "starting") else control_pb2.LocalStatusReply()


def check_for_init(
    servers: Sequence[installing.Server], connection_to: _ConnectionTo, options: argparse.Namespace
) -> None:
    """Raises CommandFailed if the servers could not form one cluster."""
    require_free_names(servers, ())
    first = servers[0]
    if first.is_installed:  # without a daemon, the first server cannot report whether it is in the others' cluster
        require_one_cluster(servers, connection_to, options.name)
    if options.no_port_check:
        return
    non_members = [server for server in servers if not membership(server, connection_to).cluster_id]
    if len(non_members) == len(servers):
        newcomers = _newcomers(non_members, 0, None, options.address)
        port_check.check_new_cluster(newcomers, initialise_request(options, strict_by_default=True))
    elif non_members and first not in non_members:
        host = connection_to(first)
        state = host.read(f"check {first.given}").GetCluster(control_pb2.GetClusterRequest())
        port_check.check_joining(_newcomers(non_members, len(voters_in(state)), None, ""), host, state)


def check_for_add(
    cluster: Cluster, servers: Sequence[installing.Server], connection_to: _ConnectionTo, options: argparse.Namespace
) -> None:
    """Raises CommandFailed if a server could not join the cluster."""
    state = cluster.read("add a host").GetCluster(control_pb2.GetClusterRequest())
    non_members = []
    failures = []
    for server in servers:
        try:
            status = membership(server, connection_to)
            require_name_applies(f"add {server.given}", options.name, state.nodes, status.node_id, options.replace)
            node_of(status, state, f"add {server.given}")
        except CommandFailed as failure:
            failures.append(failure)
            continue
        if not status.cluster_id:
            non_members.append(server)
    raise_all(failures)
    if not options.replace:
        require_free_names(servers, state.nodes, options.name)
    if not options.no_port_check:
        # The replaced host's role is unknown, so check the ports that both roles need.
        role = "worker" if options.replace else options.role
        port_check.check_joining(_newcomers(non_members, len(voters_in(state)), role, options.address), cluster, state)


def require_one_cluster(servers: Sequence[installing.Server], connection_to: _ConnectionTo, name: str) -> None:
    """Refuses hosts that belong to a cluster that the first host is not in, to avoid creating a second cluster."""
    operation = f"make the cluster {name}"
    first = servers[0].given
    first_status, *other_statuses = [membership(server, connection_to) for server in servers]
    for server, status in zip(servers[1:], other_statuses, strict=True):
        if status.cluster_id and first_status.cluster_id and status.cluster_id != first_status.cluster_id:
            raise CommandFailed(operation, f"{first} and {server.given} are in different clusters; nothing was changed")
        if status.cluster_id and not first_status.cluster_id:
            saved_contexts = contexts.read(contexts.folder_of(os.environ)).known.values()
            context = next(
                (saved.name for saved in saved_contexts if saved.cluster_id == status.cluster_id), server.url
            )
            command = f"fairway --context {context} host add {first}"
            raise CommandFailed(
                operation,
                f"{server.given} is in a cluster already, and {first} is not; no cluster was created.\n"
                f"To add {first} to that cluster: {command}\n"
                f"If it was in that cluster and has been reinstalled: {command} --replace NAME",
            )


def node_of(
    status: control_pb2.LocalStatusReply, state: control_pb2.GetClusterReply, operation: str
) -> objects_pb2.Node | None:
    """Returns a member's node, or None for a host in no cluster. Raises CommandFailed for any other host."""
    if not status.cluster_id:
        return None
    if status.cluster_id != state.cluster.meta.id:
        raise CommandFailed(operation, _IN_ANOTHER_CLUSTER.format(status.node_name, status.cluster_id))
    if (member := next((node for node in state.nodes if node.meta.id == status.node_id), None)) is None:
        raise CommandFailed(operation, "it was removed from this cluster; run 'fairway leave --force' on it first")
    return member


def _newcomers(
    servers: Sequence[installing.Server], voter_count: int, role: str | None, address: str
) -> list[port_check.Newcomer]:
    return [
        port_check.Newcomer(server, role_for(role, count) == "voter", address)
        for count, server in enumerate(servers, voter_count)
    ]


def voters_in(state: control_pb2.GetClusterReply) -> list[objects_pb2.Node]:
    return [node for node in state.nodes if node.role == objects_pb2.NODE_ROLE_VOTER]


def role_for(requested_role: str | None, voter_count: int) -> str:
    """Returns the requested role, or by default "voter" until the cluster has enough voters."""
    return requested_role or ("voter" if voter_count < VOTERS_BY_DEFAULT_MAX else "worker")
