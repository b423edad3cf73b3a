"""Implements `host token create`, `ls` and `revoke`, which manage the tokens with which hosts join.

A `*_LEVEL` is a feature level: the cluster reaches it once all hosts run a version that has those features.
"""

from __future__ import annotations

import argparse
import contextlib
import re
import time
from collections.abc import Iterable

from cli.cloud_init import cloud_config, install_steps
from cli.commands.cluster import labels_of
from cli.connection import connect
from cli.durations import option_duration_ms
from cli.feature_level import require_level
from cli.printing import humanize, output
from connection.cluster import Cluster
from connection.failure import EXIT_OK, EXIT_USAGE, CommandFailed
from proto import control_pb2, objects_pb2
from proto.rules.addresses import host_port_text
from proto.rules.join_addresses import entries_error
from proto.rules.join_tokens import is_used_up
from proto.rules.levels import COMPOSE_LEVEL, RECOVERY_LEVEL, SITES_LEVEL
from proto.rules.paths import ZONE_LABEL, address_from, is_stretched, zone_of
from spec.formatting import names_text
from spec.http.service import INGRESS_LABEL

_OPERATION = "create a token"
_VALID_MS_OF_OLD_DAEMONS = 24 * 3_600_000
_TOKEN_TEXT = re.compile(r"fairway-(?:voter|worker)-([0-9a-z]+)-[0-9a-z]{20}")
ROLES = {"voter": objects_pb2.NODE_ROLE_VOTER, "worker": objects_pb2.NODE_ROLE_WORKER}


def create(options: argparse.Namespace) -> int:
    request = _request(options)
    if not options.cloud_init and (options.address or options.package is not None):
        raise CommandFailed(_OPERATION, "--address and --package are options of --cloud-init", EXIT_USAGE)
    if options.replace and (options.role or options.uses or options.remove_after or options.cloud_init):
        message = "--replace cannot be combined with --role, --uses, --remove-after or --cloud-init"
        raise CommandFailed(_OPERATION, message, EXIT_USAGE)
    if problem := entries_error(options.address):
        raise CommandFailed("--address", problem, EXIT_USAGE)
    install_commands = [] if options.package is None else install_steps(options.package)
    cluster = connect(options)
    if request.strict or request.uses_max or request.labels:
        require_level(cluster, _OPERATION, COMPOSE_LEVEL, "--strict, --uses and --label")
    if request.remove_after_ms:
        require_level(cluster, _OPERATION, SITES_LEVEL, "tokens with --remove-after")
    if request.replace:
        require_level(cluster, _OPERATION, RECOVERY_LEVEL, "tokens with --replace")
    addresses = options.address
    needs_public_address = False
    if options.cloud_init:
        state = cluster.read(_OPERATION).GetCluster(control_pb2.GetClusterRequest())
        addresses = addresses or _voter_addresses(state)
        needs_public_address = _needs_public_address(state, request)
    reply = cluster.ask(_OPERATION).CreateToken(request)
    _warn(options, reply.token)
    extra_fields = {}
    if options.cloud_init:
        is_voter = request.role == objects_pb2.NODE_ROLE_VOTER
        expiry_time = humanize.timestamp(reply.token.expires_unix_ms)
        extra_fields["cloud_init"] = cloud_config(
            reply.text, addresses, install_commands, voter=is_voter, expires=expiry_time, public=needs_public_address
        )
    if options.output == "json":
        output.print_json({**output.plain(reply), **extra_fields})
    elif options.cloud_init:
        print(extra_fields["cloud_init"], end="")
    elif options.quiet:
        print(reply.text)
    else:
        print(f"{reply.text}\n")
        hosts = f" and {humanize.plural(reply.token.uses_max, 'host')}" if reply.token.uses_max else ""
        valid_ms = reply.valid_ms or request.valid_ms or _VALID_MS_OF_OLD_DAEMONS
        print(f"Good for {humanize.duration(valid_ms)}{hosts}; it is not shown again. On the new host:\n")
        print(f"  fairway join {_join_address(cluster)} --token {reply.text}")
    return EXIT_OK


def _join_address(cluster: Cluster) -> str:
    """Returns the leader's address, or a placeholder: the token exists by now, so the command must not fail."""
    try:
        state = cluster.read(_OPERATION).GetCluster(control_pb2.GetClusterRequest())
    except CommandFailed:
        return "ADDRESS"
    return next(
        iter(join_addresses(state, (node for node in state.nodes if node.meta.id == state.leader_id))), "ADDRESS"
    )


def _request(options: argparse.Namespace) -> control_pb2.CreateTokenRequest:
    remove_after = options.remove_after
    return control_pb2.CreateTokenRequest(
        role=ROLES[options.role or "voter"],
        valid_ms=0 if options.valid is None else option_duration_ms("--valid", options.valid),
        name=options.name,
        uses_max=options.uses,
        labels=labels_of(options.label),
        strict=options.strict,
        replace=options.replace or "",
        remove_after_ms=0 if remove_after is None else option_duration_ms("--remove-after", remove_after),
    )


def _needs_public_address(reply: control_pb2.GetClusterReply, request: control_pb2.CreateTokenRequest) -> bool:
    """Returns whether the new hosts need a public address.

    Workers never do: they connect outwards, even from behind a shared gateway. Raises CommandFailed if no host could
    join because the token lacks a zone.
    """
    if not is_stretched(reply.cluster):  # the cluster does not span several sites
        return False
    zone = request.labels.get(ZONE_LABEL, "")
    voters = (node for node in reply.nodes if node.role == objects_pb2.NODE_ROLE_VOTER)
    needs_public_address = request.role == objects_pb2.NODE_ROLE_VOTER and any(zone_of(node) != zone for node in voters)
    if not zone and (needs_public_address or all(map(zone_of, reply.nodes))):
        problem = f"the cluster has several sites, so new hosts need a zone: add --label {ZONE_LABEL}=NAME"
        raise CommandFailed(_OPERATION, problem, EXIT_USAGE)
    return needs_public_address


def _voter_addresses(reply: control_pb2.GetClusterReply) -> list[str]:
    voters = sorted((node for node in reply.nodes if node.meta.id in reply.voters), key=lambda node: node.meta.name)
    addresses = join_addresses(reply, voters)
    if not addresses:
        raise CommandFailed(_OPERATION, "no voter has an address that new hosts reach; give one with --address")
    return addresses


def join_addresses(reply: control_pb2.GetClusterReply, voters: Iterable[objects_pb2.Node]) -> list[str]:
    """Returns the addresses at which new hosts can join through these voters."""
    endpoints = [(address_from(None, node, is_stretched(reply.cluster)), node.join_port) for node in voters]
    return [host_port_text(host, port) if port else host for host, port in endpoints if host]


def _warn(options: argparse.Namespace, token: objects_pb2.JoinToken) -> None:
    if options.role is None and not options.replace:
        output.warn(
            "without --role this is a token for voters, and a voter gets the cluster's key, which opens all secrets. "
            "Use --role worker for hosts that only run tasks"
        )
    if options.cloud_init and token.uses_max and not options.uses:
        output.warn("only one host can join with this file, since the token is strict; for more, add --uses N")
    if options.cloud_init and options.package is None:
        output.warn("the file does not install Fairway: use an image that has it, or add --package URL")
    if token.remove_after_ms and not token.strict and INGRESS_LABEL not in token.labels:
        output.warn(
            "its hosts get the keys of routes, so each removal orders all certificates again. To avoid that, add "
            f"--label {INGRESS_LABEL}=false"
        )


def ls(options: argparse.Namespace) -> int:
    tokens = list(connect(options).read("list tokens").ListTokens(control_pb2.ListTokensRequest()).tokens)
    now = time.time_ns() // 1_000_000
    return output.print_list(
        options,
        tokens,
        lambda token: token.meta.id,
        ("ID", "NAME", "ROLE", "STATE", "USED", "AGE", "CREATED BY"),
        lambda token: (
            token.meta.id,
            token.meta.name or "-",
            humanize.enum(objects_pb2.NodeRole.DESCRIPTOR, token.role),
            format_state(token, now),
            f"{len(token.used_by)} of {token.uses_max}" if token.uses_max else str(token.used_count),
            humanize.age(token.meta.created_unix_ms, now),
            token.created_by or "-",
        ),
    )


def format_state(token: objects_pb2.JoinToken, now_unix_ms: int) -> str:
    if token.revoked:
        return "revoked"
    if token.expires_unix_ms <= now_unix_ms:
        return "expired"
    if is_used_up(token):
        return "used up"
    return f"good for {humanize.duration(token.expires_unix_ms - now_unix_ms)}"


def revoke(options: argparse.Namespace) -> int:
    match = _TOKEN_TEXT.search(options.token.lower())
    name = match[1] if match else options.token  # if a whole token was given, use only its ID and not its secret
    cluster = connect(options)
    operation = f"revoke the token {name}"
    cluster.ask(operation).RevokeToken(control_pb2.RevokeTokenRequest(token=name))
    with contextlib.suppress(CommandFailed):  # it is revoked in any case
        _warn_of_hosts(cluster, operation, name)
    return output.print_result(options, {"revoked": name}, f"Revoked {name}; no host can join with it.")


def _warn_of_hosts(cluster: Cluster, operation: str, name: str) -> None:
    for token in cluster.read(operation).ListTokens(control_pb2.ListTokensRequest()).tokens:
        if (token.meta.id.startswith(name) or token.meta.name == name) and token.used_count:
            nodes = cluster.read(operation).GetCluster(control_pb2.GetClusterRequest()).nodes
            names = names_text(sorted(node.meta.name for node in nodes if node.meta.id in token.used_by), "hosts", 20)
            if names or not token.used_by:  # a token without a limit on its uses does not record its hosts
                output.warn(f"the hosts that joined with it stay in the cluster: {names or 'see `fairway host ls`'}")
