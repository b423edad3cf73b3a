"""Implements `host drain`, which warns about downtime and waits until the host's tasks are ready elsewhere."""

from __future__ import annotations

import argparse
import sys
import time
from collections.abc import Sequence

from cli.commands.inspect import fetch
from cli.connection import connect
from cli.durations import option_duration_ms
from cli.losses import Warnings
from cli.printing import output
from cli.progress.live import Live
from cli.progress.stages import Progress, drain_progress, successor_line
from cli.progress.tasks import WaitedTooLong, watch_tasks
from cli.progress.waiting import Wait, waiting
from cli.questions import agrees, asks_first
from cli.regions import is_not_found
from connection.cluster import Cluster
from connection.failure import EXIT_OK, EXIT_TASKS_FAILED, CommandFailed
from proto import control_pb2, objects_pb2
from proto.rules.voters import wanted_count

VOTE_WAIT_S_MAX = 20.0
REASONS_SECONDS = 2.0  # how often a drain fetches the reasons why replacement tasks are pending


def drain(options: argparse.Namespace) -> int:
    timeout_ms = option_duration_ms("--timeout", options.timeout)
    cluster = connect(options, all_tenants=True)
    reply = _start_drain(cluster, options)
    node = reply.node
    if options.detach:
        return EXIT_OK
    display = Live(sys.stderr if options.output == "json" else sys.stdout, gone=f"has left {node.meta.name}")
    started_s = time.monotonic()
    interrupt_note = f"The drain goes on; 'fairway host activate {node.meta.name}' stops it."
    with waiting(cluster, f"drain {node.meta.name}", timeout_ms, interrupt_note) as wait:
        try:
            wait.unfinished = f"tasks are left, and it continues: fairway ps --host {node.meta.name}"
            _wait_until_empty(cluster, node, wait.deadline_s, display)
            if node.description.HasField("storage"):  # older Fairway versions lack this field, and move no volumes
                wait.until(lambda: not _is_moving_volumes(cluster, node))
            for app in sorted({service.app for service in reply.drained}):
                wait.unfinished = f"replacements are not ready, and it continues: fairway ps {app}"
                display = Live(display.stream)
                app_services = [service for service in reply.drained if service.app == app]
                _wait_for_replacements(cluster, node, app_services, wait.deadline_s, display)
        except WaitedTooLong:
            display.give_up()  # prints what the drain was still waiting for
            raise
        if reply.moves_vote:  # the host is the only Raft voter, and another host takes over that role
            wait.unfinished = "it still has its vote, and the drain continues: fairway raft status"
            _wait_for_vote(wait, node, display)
    print(f"Drained {node.meta.name} in {time.monotonic() - started_s:.1f}s.", file=display.stream)
    return EXIT_OK


def _start_drain(cluster: Cluster, options: argparse.Namespace) -> control_pb2.UpdateNodeReply:
    """Starts the drain and warns about its effects. On a terminal, asks first if it would leave data behind."""
    operation = f"drain host {options.node}"
    request = control_pb2.UpdateNodeRequest(
        node=options.node,
        availability=objects_pb2.AVAILABILITY_DRAINING,
        reason=getattr(options, "reason", ""),
        stop_on_loss=asks_first(options),
    )
    warnings = Warnings()
    reply = cluster.ask(operation, repeatable=True).UpdateNode(request)
    if request.stop_on_loss and reply.loses_data:
        warnings.show_messages(reply.interruptions)
        if not agrees(f"This would leave data behind on {reply.node.meta.name}; see the warnings above.\nDrain?"):
            raise CommandFailed(operation, "nothing was changed; to keep those data, give them a named volume first")
        request.stop_on_loss = False
        reply = cluster.ask(operation, repeatable=True).UpdateNode(request)
    output.print_result(options, reply.node, f"{reply.node.meta.name} is draining.")
    sys.stdout.flush()
    warnings.show_messages(reply.interruptions)
    return reply


def _wait_for_vote(wait: Wait, node: objects_pb2.Node, display: Live) -> None:
    """Waits until the drained host is no longer the cluster's only voter. Warns if that takes too long."""
    name = node.meta.name
    request = control_pb2.GetClusterRequest(brief=True)
    until_s = time.monotonic() + VOTE_WAIT_S_MAX
    for state in wait.poll(lambda: wait.cluster.read(f"drain {name}").GetCluster(request)):
        if node.meta.id not in state.voters:
            print(f"Another host has taken the vote of {name}, and leads the cluster.", file=display.stream)
            return
        if wanted_count(len(state.voters)) > 1:  # more hosts have joined
            return
        if time.monotonic() > until_s:
            output.warn(
                f"{name} still has its vote, so the cluster has no leader while it is off; check that it reaches port "
                f"{node.raft_port}/tcp of the other hosts"
            )
            return


def _wait_until_empty(cluster: Cluster, node: objects_pb2.Node, until_s: float, display: Live) -> None:
    request = control_pb2.ListTasksRequest(node=node.meta.id)
    reasons_fetched_s = time.monotonic()
    reasons = dict[str, list[str]]()
    for reply in watch_tasks(cluster, f"drain {node.meta.name}", request, until_s, REASONS_SECONDS):
        progress = drain_progress(reply, node, reasons)
        if not progress.done and time.monotonic() - reasons_fetched_s >= REASONS_SECONDS:
            reasons = _pending_reasons(cluster, reply.tasks)
            reasons_fetched_s = time.monotonic()
            progress = drain_progress(reply, node, reasons)
        display.show(progress)
        if progress.done:
            return


def _wait_for_replacements(
    cluster: Cluster,
    node: objects_pb2.Node,
    app_services: Sequence[control_pb2.DrainedService],
    until_s: float,
    display: Live,
) -> None:
    """Waits for the replacements of one app's drained tasks.

    Raises WaitedTooLong on timeout, or CommandFailed if a replacement fails after its old task had to stop first.
    """
    operation = f"drain {node.meta.name}"
    request = control_pb2.ListTasksRequest(app=app_services[0].app, all=True)
    try:
        for reply in watch_tasks(cluster, operation, request, until_s, REASONS_SECONDS):
            display.show(progress := Progress(tuple(successor_line(service, reply) for service in app_services)))
            if progress.failed:
                line = next(line for line in progress.lines if line.mark == "failed")
                message = f"the host is empty, but {line.name} fails elsewhere: {'; '.join(line.reasons)}"
                raise CommandFailed(operation, message, EXIT_TASKS_FAILED)
            if progress.done:
                return
    except CommandFailed as failure:
        if not is_not_found(failure):  # the app was removed meanwhile
            raise


def _is_moving_volumes(cluster: Cluster, node: objects_pb2.Node) -> bool:
    """Returns whether the host is still moving a volume away.

    A host sends a volume's last changes only after the volume's tasks have stopped.
    """
    return any(
        volume.node_id == node.meta.id and volume.HasField("move") for volume in fetch(cluster, "volume", "").volumes
    )


def _pending_reasons(cluster: Cluster, tasks: Sequence[objects_pb2.Task]) -> dict[str, list[str]]:
    """Returns why tasks are pending, keyed by service ID. Ignores failed requests, since the caller retries."""
    reasons: dict[str, list[str]] = {}
    for app in sorted({task.app for task in tasks}):
        request = control_pb2.ListServicesRequest(app=app)
        try:
            views = cluster.ask(f"list services of {app}").ListServices(request).services
        except CommandFailed:
            continue
        reasons.update((view.service.meta.id, list(view.pending_reasons)) for view in views)
    return reasons
