"""`init HOST` and `node add`: setting up a cluster from another machine. Tokens travel only inside API calls."""

from __future__ import annotations

import argparse
import contextlib
import os
from collections.abc import Sequence
from typing import Any

from cli import contexts, installing
from cli.commands.cluster import (
    MEMBERSHIP_SECONDS_MAX,
    initialise_request,
    labels_of,
    make_cluster,
    say_choices,
    store_context,
)
from cli.commands.cluster import init as init_here
from cli.commands.doctor import warn_about_host
from cli.commands.tokens import ROLES, join_addresses
from cli.connection import Cluster, connect, feature_level_of
from cli.failure import EXIT_OK, EXIT_USAGE, CommandFailed
from cli.feature_level import require_level, require_public_addresses
from cli.printing import output
from cli.transport.targets import Target, stored_target
from proto import control_pb2, objects_pb2
from proto.contexts_pb2 import CreateContextRequest
from proto.formats.keys import certificate_request_pem, new_private_key, private_key_pem
from proto.rules.levels import COMPOSE_LEVEL

VOTERS_BY_DEFAULT_MAX = 5
TOKEN_VALID_MS = 10 * 60_000


def init(options: argparse.Namespace) -> int:
    """Without a host, on this one."""
    if not options.hosts:
        if options.source or options.repository_key:
            raise CommandFailed("init", "--from and --repository-key need a host: fairway init USER@HOST", EXIT_USAGE)
        return init_here(options)
    first, *others = options.hosts
    if others and (options.node_name or options.address or options.public_address):
        problem = "--node-name, --address and --public-address are for one host; add the others with `fairway node add`"
        raise CommandFailed("init", problem, EXIT_USAGE)
    initialise_request(options)  # checks the options before any host is changed
    url, *_ = map(installing.url_of, options.hosts)
    if not options.no_context:
        contexts.check_name(options.name)
    with contextlib.closing(installing.Installer(options.source, options.repository_key)) as installer:
        # Scripts for versions before 0.10 name one host, which has a package. They keep the defaults that they had.
        request = initialise_request(options, strict_by_default=installer.install(url) or bool(others))
        with contextlib.closing(Cluster(Target(addresses=[url]))) as host:
            result, lines = _create(host, first, request, options)
            if result["context"]:
                _use(result["context"], url)
                lines.append(f"Commands now go to the context {result['context']}.")
            if options.output != "json":
                print(*lines, sep="\n", flush=True)
            result["nodes"] = _add(
                host, installer, others, control_pb2.JoinClusterRequest(labels=request.labels), options
            )
    if others and result["context"]:
        _use(result["context"], url)  # it learns the addresses of the other voters
    following = "fairway status, fairway deploy" if others else "fairway node add USER@HOST, fairway status"
    return output.print_result(options, result, f"Next: {following}")


def _create(
    host: Cluster, given: str, request: control_pb2.InitialiseRequest, options: argparse.Namespace
) -> tuple[dict[str, Any], list[str]]:
    """Creates the cluster unless the host is in it already. Returns the result as data, and as lines."""
    operation = f"make a cluster on {given}"
    cluster_id = _cluster_of(host, operation).cluster_id
    if created := not cluster_id:
        reply = make_cluster(host, request)
        cluster_id, context = reply.cluster_id, "" if options.no_context else store_context(options.name, reply)
        lines = [f"The cluster {options.name} is up on {given}.", *say_choices(options, request, reply)]
    else:
        name = host.read(operation).GetCluster(control_pb2.GetClusterRequest()).cluster.meta.name
        if name != options.name:
            raise CommandFailed(operation, f"it is in the cluster {name}; for a context of that one, add --name {name}")
        context = "" if options.no_context else _context_of(host, name, cluster_id)
        lines = [f"{given} is already in the cluster {options.name}; its settings were not changed."]
    return {"cluster_id": cluster_id, "context": context, "created": created}, lines


def _cluster_of(host: Cluster, operation: str) -> control_pb2.LocalStatusReply:
    """Its status; empty unless it is a member."""
    status = host.ask_local(operation).Status(control_pb2.LocalStatusRequest())
    return status if status.phase in ("member", "starting") else control_pb2.LocalStatusReply()


def _context_of(host: Cluster, name: str, cluster_id: str) -> str:
    """The stored one, or else a new admin's: an earlier run may have ended before it stored any."""
    known = contexts.read(contexts.folder_of(os.environ))
    for context in known.known.values():
        if context.cluster_id == cluster_id:
            return context.name
    key = new_private_key()
    request = CreateContextRequest(request_pem=certificate_request_pem(key))
    reply = host.ask_local("create a context").CreateContext(request)
    pem = {"certificate": reply.certificate_pem, "key": private_key_pem(key), "ca": reply.ca_pem}
    return contexts.add(known, name, list(reply.voter_addresses), pem, cluster_id, reply.voter_addresses)


def _use(context: str, url: str) -> None:
    known = contexts.read(contexts.folder_of(os.environ))
    contexts.use(known, context)
    try:
        with contextlib.closing(Cluster(stored_target(known, context))) as cluster:
            cluster.open("this machine cannot reach the cluster's API")
    except CommandFailed as failure:
        output.warn(
            f"{failure}\nAdd an address that it reaches: fairway context update {context} --add-address HOST\n"
            f"Or go through ssh: fairway context add {context}-ssh {url} && fairway context use {context}-ssh"
        )


def add(options: argparse.Namespace) -> int:
    urls = [installing.url_of(each) for each in options.hosts]
    if len(urls) > 1 and (options.name or options.address or options.public_address not in ("", "auto")):
        raise CommandFailed("node add", "--name, --address and --public-address are for one host at a time", EXIT_USAGE)
    request = control_pb2.JoinClusterRequest(
        node_name=options.name,
        advertise_address=options.address,
        public_address=options.public_address,
        labels=labels_of(options.label),
    )
    with contextlib.closing(installing.Installer(options.source, options.repository_key)) as installer:
        cluster = connect(options, all_tenants=True)
        require_level(cluster, "add a node", COMPOSE_LEVEL, "tokens for one host")
        installer.level_min = feature_level_of(cluster, "add a node")
        results = _add(cluster, installer, options.hosts, request, options)
    if options.output == "json":
        output.print_json(results)
    return EXIT_OK


def _add(
    cluster: Cluster,
    installer: installing.Installer,
    hosts: Sequence[str],
    request: control_pb2.JoinClusterRequest,
    options: argparse.Namespace,
) -> list[dict[str, Any]]:
    results = []
    for given in hosts:
        installer.install(url := installing.url_of(given))
        with contextlib.closing(Cluster(Target(addresses=[url]))) as host:
            node_id, role = _join(cluster, host, f"add {given}", request, getattr(options, "role", None))
        results.append({"host": given, "node_id": node_id, "joined": bool(role)})
        if options.output != "json":
            print(f"{given} joined as a {role}." if role else f"{given} is already in the cluster.", flush=True)
    return results


def _join(
    cluster: Cluster, host: Cluster, operation: str, template: control_pb2.JoinClusterRequest, role: str | None
) -> tuple[str, str]:
    """Returns the node's ID, and its role if it joined now."""
    state, status = cluster.read(operation).GetCluster(control_pb2.GetClusterRequest()), _cluster_of(host, operation)
    if status.cluster_id:
        if status.cluster_id != state.cluster.meta.id:
            raise CommandFailed(operation, "it is in another cluster; run 'fairway leave' on it first")
        if all(node.meta.id != status.node_id for node in state.nodes):
            raise CommandFailed(operation, "it was removed from this cluster; run 'fairway leave --force' on it first")
        return status.node_id, ""
    voters = [node for node in state.nodes if node.role == objects_pb2.NODE_ROLE_VOTER]
    role = role or ("voter" if len(voters) < VOTERS_BY_DEFAULT_MAX else "worker")
    up = [node for node in voters if node.meta.id in state.voters and node.state != objects_pb2.NODE_STATE_DOWN]
    addresses = join_addresses(state, sorted(up, key=lambda node: node.meta.id != state.leader_id))
    if not addresses:
        raise CommandFailed(operation, "no voter has an address that new hosts reach; use 'fairway join' on the host")
    require_public_addresses(host, template.public_address)
    warn_about_host(host)
    # The token carries the labels, since the hosts of a strict cluster may not label themselves.
    wanted = control_pb2.CreateTokenRequest(
        role=ROLES[role], valid_ms=TOKEN_VALID_MS, uses_max=1, labels=template.labels
    )
    token = cluster.ask(operation).CreateToken(wanted)
    request = control_pb2.JoinClusterRequest(address=addresses[0], token=token.text)
    request.MergeFrom(template)
    request.ClearField("labels")
    try:
        reply = host.ask_local(operation).Join(request, timeout=MEMBERSHIP_SECONDS_MAX)
    except CommandFailed:
        with contextlib.suppress(CommandFailed):  # it expires soon in any case
            cluster.ask(operation).RevokeToken(control_pb2.RevokeTokenRequest(token=token.token.meta.id))
        raise
    for warning in reply.warnings:
        output.warn(warning)
    return reply.node_id, role
