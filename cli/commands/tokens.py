"""`token create`, `ls` and `revoke`."""

from __future__ import annotations

import argparse
import time

from cli.commands.cluster import labels_of
from cli.connection import connect
from cli.failure import EXIT_OK
from cli.feature_level import TOKEN_LIMITS_LEVEL, require_level
from cli.moments import option_duration_ms
from cli.printing import output, words
from proto import control_pb2, objects_pb2

_VALID_MS_OF_OLD_DAEMONS = 24 * 3_600_000
_ROLES = {"voter": objects_pb2.NODE_ROLE_VOTER, "worker": objects_pb2.NODE_ROLE_WORKER}


def create(options: argparse.Namespace) -> int:
    request = control_pb2.CreateTokenRequest(
        role=_ROLES[options.role],
        valid_ms=0 if options.valid is None else option_duration_ms("--valid", options.valid),
        name=options.name,
        uses_max=options.uses,
        labels=labels_of(options.label),
        strict=options.strict,
    )
    cluster = connect(options)
    if request.strict or request.uses_max or request.labels:
        require_level(cluster, "create a token", TOKEN_LIMITS_LEVEL, "--strict, --uses and --label")
    reply = cluster.ask("create a token").CreateToken(request)
    if options.output == "json":
        output.print_json(output.plain(reply))
    elif options.quiet:
        print(reply.text)
    else:
        print(f"{reply.text}\n")
        hosts = f" and {words.plural(reply.token.uses_max, 'host')}" if reply.token.uses_max else ""
        valid_ms = reply.valid_ms or request.valid_ms or _VALID_MS_OF_OLD_DAEMONS
        print(f"Good for {words.duration(valid_ms)}{hosts}; it is not shown again. On the new host:\n")
        print(f"  fairway join ADDRESS --token {reply.text}")
    return EXIT_OK


def ls(options: argparse.Namespace) -> int:
    tokens = list(connect(options).read("list tokens").ListTokens(control_pb2.ListTokensRequest()).tokens)
    now = time.time_ns() // 1_000_000
    return output.print_list(
        options,
        tokens,
        lambda token: token.meta.id,
        ("ID", "NAME", "ROLE", "STATE", "USED", "AGE"),
        lambda token: (
            token.meta.id,
            token.meta.name or "-",
            words.enum(objects_pb2.NodeRole.DESCRIPTOR, token.role),
            state_words(token, now),
            f"{len(token.used_by)} of {token.uses_max}" if token.uses_max else str(token.used_count),
            words.age(token.meta.created_unix_ms, now),
        ),
    )


def state_words(token: objects_pb2.JoinToken, now_unix_ms: int) -> str:
    if token.revoked:
        return "revoked"
    if token.expires_unix_ms <= now_unix_ms:
        return "expired"
    return f"good for {words.duration(token.expires_unix_ms - now_unix_ms)}"


def revoke(options: argparse.Namespace) -> int:
    request = control_pb2.RevokeTokenRequest(token=options.token)
    connect(options).ask(f"revoke the token {options.token}").RevokeToken(request)
    return output.print_result(
        options, {"revoked": options.token}, f"Revoked {options.token}; no host can join with it."
    )
