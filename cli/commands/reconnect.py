"""Implements `reconnect`, which gives this host the current addresses of other hosts in its cluster.

In the reply, `answered` and `silent` list the addresses that did and did not respond.
"""

from __future__ import annotations

import argparse

from cli.connection import connect_local
from cli.printing import output
from connection.failure import EXIT_TIMED_OUT, CommandFailed
from connection.transport.addresses import records_of
from connection.transport.call_errors import is_unimplemented
from proto.control_pb2 import ReconnectRequest
from proto.rules.addresses import address_in, split_host_port

_OPERATION = "reconnect"


def run(options: argparse.Namespace) -> int:
    request = ReconnectRequest(addresses=[address for argument in options.addresses for address in _resolve(argument)])
    try:
        reply = connect_local(options).ask_local(_OPERATION).Reconnect(request)
    except CommandFailed as failure:
        if is_unimplemented(failure.__cause__):
            raise CommandFailed(_OPERATION, "this host's fairwayd is too old for it") from None
        raise
    no_answer_message = (
        f"no other host of this cluster answers at {', '.join(reply.silent)}; they are tried for ten minutes"
    )
    if not reply.answered:
        raise CommandFailed(_OPERATION, no_answer_message)
    if reply.silent:
        output.warn(no_answer_message)
    if not reply.connected:
        problem = (
            f"reached {', '.join(reply.answered)}, but no leader yet; it keeps trying. See: fairway status\n"
            "If all voters that this worker knows were replaced, run `fairway join` here instead, with a token from "
            "`fairway host token create --role worker`"
        )
        raise CommandFailed(_OPERATION, problem, EXIT_TIMED_OUT)
    return output.print_result(options, reply, f"Reached {', '.join(reply.answered)}. See: fairway status")


def _resolve(argument: str) -> list[str]:
    """Returns the addresses of a host name, with a port only if one was given."""
    try:
        host, port = split_host_port(argument, 0)
        if address_in(host) is not None:
            return [argument]
        return [address if port else split_host_port(address, 0)[0] for address in records_of(argument)]
    except (OSError, ValueError) as error:
        raise CommandFailed(_OPERATION, f"{argument}: {getattr(error, 'strerror', error)}") from None
