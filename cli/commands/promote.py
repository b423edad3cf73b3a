"""`host promote`: gives a worker the role voter, and waits until the host runs as one."""

from __future__ import annotations

import argparse
import sys
import time

from cli.connection import Cluster, connect
from cli.durations import option_duration_ms
from cli.failure import EXIT_INTERRUPTED, EXIT_TIMED_OUT, EXIT_UNREACHABLE, CommandFailed
from cli.printing import output, words
from cli.progress.streams import OUTAGE_SECONDS_MAX
from proto.promotion_pb2 import PromoteNodeReply, PromoteNodeRequest

POLL_SECONDS = 0.5
QUIET_SECONDS = 5.0  # a wait is explained once it has had the same reason for so long


def promote(options: argparse.Namespace) -> int:
    timeout_ms = option_duration_ms("--timeout", options.timeout)
    cluster, operation = connect(options, all_tenants=True), f"promote host {options.node}"
    request = PromoteNodeRequest(node=options.node, force=options.force)
    reply = cluster.ask(operation, repeatable=True).PromoteNode(request)
    name = reply.node.meta.name
    try:
        reply = _wait(cluster, operation, reply, time.monotonic() + timeout_ms / 1000)
    except KeyboardInterrupt:
        print(f"\nDetached. The promotion goes on; 'fairway host promote {name}' waits for it.", file=sys.stderr)
        return EXIT_INTERRUPTED
    if reply.state == reply.STATE_PENDING:
        message = (
            f"not done after {words.exact_duration(timeout_ms)}: {reply.waiting_for}. The promotion goes on; "
            f"`fairway host promote {name}` waits for it"
        )
        raise CommandFailed(operation, message, EXIT_TIMED_OUT)
    for warning in reply.warnings:
        output.warn(warning)
    voters = words.plural(reply.voter_count, "voter")
    if reply.state == reply.STATE_VOTES:
        return output.print_result(options, reply, f"{name} votes now. The cluster has {voters}.")
    spare = f"{name} is a spare (learner) without a vote: the cluster has {voters}, and gives it a vote when needed."
    return output.print_result(options, reply, spare)


def _wait(cluster: Cluster, operation: str, reply: PromoteNodeReply, until_s: float) -> PromoteNodeReply:
    """Returns the last reply, which is still pending if the time is up. Outlasts a change of the leader."""
    request = PromoteNodeRequest(node=reply.node.meta.id, status_only=True)
    heard_s = since_s = time.monotonic()
    shown = ""
    while reply.state == reply.STATE_PENDING and time.monotonic() < until_s:
        if reply.waiting_for != shown and time.monotonic() - since_s >= QUIET_SECONDS:
            shown = reply.waiting_for
            print(f"Waiting: {shown}.", file=sys.stderr, flush=True)
        time.sleep(POLL_SECONDS)
        try:
            before, reply = reply, cluster.read(operation).PromoteNode(request)
        except CommandFailed as failure:
            is_outage = failure.exit_code in (EXIT_UNREACHABLE, EXIT_TIMED_OUT)
            if not is_outage or time.monotonic() - heard_s > OUTAGE_SECONDS_MAX:
                raise
            cluster.reconnect()
            continue
        heard_s = time.monotonic()
        since_s = since_s if reply.waiting_for == before.waiting_for else heard_s
    return reply
