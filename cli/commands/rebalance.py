"""Implements `rebalance`, which plans and starts task moves, and configures automatic rebalancing."""

from __future__ import annotations

import argparse
import time

from cli.connection import connect
from cli.durations import option_duration_ms
from cli.printing import humanize, output
from cli.progress.waiting import waiting
from cli.targets import resolve
from connection.cluster import Cluster
from connection.failure import EXIT_OK, EXIT_USAGE, CommandFailed
from proto import control_pb2

POLL_SECONDS = 0.5
_MOVES_PER_MINUTE_MAX = 600
_MOVES_PER_MINUTE_DEFAULT = 10
_AFTER_MS_DEFAULT = 60_000


def rebalance(options: argparse.Namespace) -> int:
    timeout_ms = option_duration_ms("--timeout", options.timeout)
    cluster = connect(options)
    if options.automatic or options.moves_per_minute or options.after:
        return _change_settings(options, cluster)
    if options.stop:
        return _show(options, _call(cluster, "stop rebalancing", control_pb2.RebalanceRequest(stop=True)))
    if options.status:
        return _show(options, _status(cluster))
    target = resolve(cluster, "rebalance", options.service)
    request = control_pb2.RebalanceRequest(target=target, plan_only=options.dry_run)
    reply = _call(cluster, f"rebalance {target}".strip(), request)
    if options.output == "json":
        output.print_json(output.plain(reply))
    else:
        _print_moves(reply, dry_run=options.dry_run)
    # `reply.more` means that the leader ran out of time to plan all moves.
    if options.dry_run or options.detach or not (reply.moves or reply.more):
        return EXIT_OK
    return _follow(cluster, timeout_ms, len(reply.moves), quiet=options.output == "json")


def _follow(cluster: Cluster, timeout_ms: int, planned_count: int, *, quiet: bool) -> int:
    started_s = time.monotonic()
    reported_count = 0
    with waiting(cluster, "rebalance", timeout_ms, "It continues; 'fairway rebalance --stop' stops it.") as wait:
        for state in wait.poll(lambda: _status(cluster).state, POLL_SECONDS):
            if state.moves > reported_count and not quiet:
                reported_count = state.moves
                print(f"{reported_count} of {max(planned_count, reported_count)} begun", flush=True)
            is_running = state.asked
            if not is_running:
                break
    if not quiet:
        print(f"Rebalanced in {time.monotonic() - started_s:.1f}s.")
    return EXIT_OK


def _change_settings(options: argparse.Namespace, cluster: Cluster) -> int:
    if options.service or options.dry_run:
        raise CommandFailed(
            "rebalance", "settings apply to the whole cluster: remove the service and --dry-run", EXIT_USAGE
        )
    settings = _status(cluster).settings
    if options.automatic:
        settings.automatic = options.automatic == "on"
    if options.moves_per_minute:
        if not options.moves_per_minute.isdecimal() or not 1 <= int(options.moves_per_minute) <= _MOVES_PER_MINUTE_MAX:
            message = f"{options.moves_per_minute!r} is not a number from 1 to {_MOVES_PER_MINUTE_MAX}"
            raise CommandFailed("--moves-per-minute", message, EXIT_USAGE)
        settings.moves_a_minute_max = int(options.moves_per_minute)
    if options.after:
        settings.after_ms = option_duration_ms("--after", options.after)
    reply = _call(cluster, "set rebalancing", control_pb2.RebalanceRequest(settings=settings))
    return _show(options, reply)


def _show(options: argparse.Namespace, reply: control_pb2.RebalanceReply) -> int:
    if options.output == "json":
        output.print_json(output.plain(reply))
        return EXIT_OK
    settings = reply.settings
    state = reply.state
    moves = settings.moves_a_minute_max or _MOVES_PER_MINUTE_DEFAULT
    trigger = "only on request"
    if settings.automatic:
        trigger = (
            f"automatically, when nothing has changed for {humanize.duration(settings.after_ms or _AFTER_MS_DEFAULT)}"
        )
    print(f"Tasks are moved {trigger}; at most {humanize.plural(moves, 'move')} a minute.")
    if state.asked:  # a rebalance that an operator started is still running
        print(f"Asked for now: {state.target or 'everything'}; {humanize.plural(state.moves, 'move')} begun so far.")
    return EXIT_OK


def _print_moves(reply: control_pb2.RebalanceReply, *, dry_run: bool) -> None:
    if not reply.moves and not reply.more:
        print("No move would improve the balance.")
    else:
        rows = [(move.task, move.from_node, move.to_node, move.why) for move in reply.moves]
        output.print_table(("TASK", "FROM", "TO", "WHY"), rows)
    if reply.more:
        print("There may be more: the cluster is too large to plan all moves at once.")
    if dry_run and reply.left_alone:
        print("\nLeft alone:")
        print("\n".join(f"  {line}" for line in reply.left_alone))


def _status(cluster: Cluster) -> control_pb2.RebalanceReply:
    return _call(cluster, "look at rebalancing", control_pb2.RebalanceRequest(status_only=True))


def _call(cluster: Cluster, operation: str, request: control_pb2.RebalanceRequest) -> control_pb2.RebalanceReply:
    return cluster.ask(operation, repeatable=not request.target).Rebalance(request)
