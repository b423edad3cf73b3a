"""Implements `strict`, which switches a running cluster to strict mode, with tighter security defaults."""

from __future__ import annotations

import argparse
import sys

from cli import questions
from cli.connection import connect
from cli.printing import output
from connection.cluster import Cluster
from connection.failure import CommandFailed
from connection.plain_text import escape_controls
from connection.transport.call_errors import is_unimplemented
from proto.permissions_pb2 import MakeStrictReply, MakeStrictRequest

_OPERATION = "make the cluster strict"


def run(options: argparse.Namespace) -> int:
    cluster = connect(options)
    if options.dry_run or questions.asks_first(options):
        reply = _call(cluster, dry_run=True)
        if options.dry_run or reply.was_strict:
            return _print(options, reply, "Nothing was changed.")
        print(_listing(reply), file=sys.stderr)
        if not questions.agrees("This cannot be undone. Make the cluster strict?"):
            raise CommandFailed(_OPERATION, "nothing was changed")
        return output.print_result(options, _call(cluster, dry_run=False), "The cluster is strict now.")
    return _print(options, _call(cluster, dry_run=False), "The cluster is strict now.")


def _call(cluster: Cluster, *, dry_run: bool) -> MakeStrictReply:
    try:
        return cluster.ask(_OPERATION, repeatable=True).MakeStrict(MakeStrictRequest(dry_run=dry_run))
    except CommandFailed as failure:
        if is_unimplemented(failure.__cause__):
            raise CommandFailed(_OPERATION, "the voters need Fairway 0.10 or later; upgrade them first") from None
        raise


def _print(options: argparse.Namespace, reply: MakeStrictReply, outcome: str) -> int:
    outcome = "The cluster is strict already." if reply.was_strict else outcome
    return output.print_result(options, reply, "\n".join(filter(None, (_listing(reply), outcome))))


def _listing(reply: MakeStrictReply) -> str:
    sections = {
        "Stops working:": reply.stops,
        "Keeps working:": reply.keeps,
        "From then on:": reply.from_then_on,
        "Stays open:": reply.still_open,
    }
    return "\n".join(
        "\n  ".join([heading, *map(escape_controls, lines)]) for heading, lines in sections.items() if lines
    )
