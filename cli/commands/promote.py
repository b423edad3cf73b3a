"""Implements `host promote`, which gives a worker the voter role and waits for the change to take effect."""

from __future__ import annotations

import argparse
import sys
import time

from cli.connection import connect
from cli.durations import option_duration_ms
from cli.printing import humanize, output
from cli.progress.tasks import WaitedTooLong
from cli.progress.waiting import Wait, waiting
from connection.failure import EXIT_UNREACHABLE, CommandFailed
from proto.promotion_pb2 import PromoteNodeReply, PromoteNodeRequest

POLL_SECONDS = 0.5
QUIET_SECONDS = 5.0  # the reason for waiting is printed once it has been the same for this long


def promote(options: argparse.Namespace) -> int:
    timeout_ms = option_duration_ms("--timeout", options.timeout)
    cluster = connect(options, all_tenants=True)
    operation = f"promote host {options.node}"
    request = PromoteNodeRequest(node=options.node, force=options.force)
    reply = cluster.ask(operation, repeatable=True).PromoteNode(request)
    name = reply.node.meta.name
    if reply.state == reply.STATE_PENDING:
        interrupt_note = f"The promotion goes on; `fairway host promote {name}` waits for it"
        with waiting(cluster, operation, timeout_ms, interrupt_note) as wait:
            try:
                reply = _wait(wait, operation, reply.node.meta.id, interrupt_note)
            except CommandFailed as failure:
                if failure.exit_code == EXIT_UNREACHABLE and time.monotonic() > wait.deadline_s:
                    raise WaitedTooLong from None  # a promotion may itself cause a short outage
                raise
    for warning in reply.warnings:
        output.warn(warning)
    voters = humanize.plural(reply.voter_count, "voter")
    if reply.state == reply.STATE_VOTES:
        return output.print_result(options, reply, f"{name} votes now. The cluster has {voters}.")
    message = f"{name} is a spare (learner) without a vote: the cluster has {voters}, and gives it a vote when needed."
    return output.print_result(options, reply, message)


def _wait(wait: Wait, operation: str, node_id: str, interrupt_note: str) -> PromoteNodeReply:
    """Returns the first reply that is no longer pending."""
    request = PromoteNodeRequest(node=node_id, status_only=True)
    since_s = time.monotonic()
    reason = printed_reason = ""
    for reply in wait.poll(lambda: wait.cluster.read(operation).PromoteNode(request), POLL_SECONDS):
        if reply.state != reply.STATE_PENDING:
            break
        if reply.waiting_for != reason:
            reason = reply.waiting_for
            since_s = time.monotonic()
            wait.unfinished = f"{reason}. {interrupt_note}"
        if reason != printed_reason and time.monotonic() - since_s >= QUIET_SECONDS:
            printed_reason = reason
            print(f"Waiting: {printed_reason}.", file=sys.stderr, flush=True)
    return reply
