"""`reconnect`: tells this host where other hosts of its cluster are now."""

from __future__ import annotations

import argparse

from cli.connection import connect_local
from cli.failure import EXIT_TIMED_OUT, CommandFailed
from cli.printing import output
from cli.transport.call_errors import is_unimplemented
from proto.control_pb2 import ReconnectRequest

_OPERATION = "reconnect"


def run(options: argparse.Namespace) -> int:
    try:
        reply = connect_local(options).ask_local(_OPERATION).Reconnect(ReconnectRequest(addresses=options.addresses))
    except CommandFailed as failure:
        if is_unimplemented(failure.__cause__):
            raise CommandFailed(_OPERATION, "this host's fairwayd is too old for it") from None
        raise
    silent = f"no other host of this cluster answers at {', '.join(reply.silent)}; they are tried for ten minutes"
    if not reply.answered:
        raise CommandFailed(_OPERATION, silent)
    if reply.silent:
        output.warn(silent)
    if not reply.connected:
        problem = f"reached {', '.join(reply.answered)}, but no leader yet; it keeps trying. See: fairway status"
        raise CommandFailed(_OPERATION, problem, EXIT_TIMED_OUT)
    return output.print_result(options, reply, f"Reached {', '.join(reply.answered)}. See: fairway status")
