"""`restart`, `stop` and `signal`."""

from __future__ import annotations

import argparse
import secrets
import sys
import time
from collections.abc import Sequence

from cli.commands.stopping import by_app, start_services, stop_app
from cli.commands.stopping import stop as stop_services
from cli.connection import Cluster, connect
from cli.durations import option_duration_ms
from cli.edited_files import EditedFiles
from cli.failure import EXIT_FAILED, EXIT_OK, EXIT_REMOVED, EXIT_TIMED_OUT, EXIT_USAGE, CommandFailed
from cli.printing import output
from cli.printing.jobs import is_job
from cli.progress.live import Live
from cli.progress.rollouts import Following
from cli.progress.tasks import WaitedTooLong, watch_tasks
from cli.questions import agrees, has_terminal
from cli.targets import deployed_app_here, full_name, list_services, resolve_all
from proto import control_pb2, objects_pb2

STOP_SECONDS_MAX = 3600.0


def restart(options: argparse.Namespace) -> int:
    """One after the other; of an app its services, but for jobs."""
    timeout_ms = option_duration_ms("--timeout", options.timeout)
    cluster = connect(options)
    targets, stopped = _expand(cluster, options.targets)
    if (code := start_services(options, cluster, by_app(stopped))) != EXIT_OK:
        return code
    as_json = options.output == "json"
    restarted, edited = [], EditedFiles()
    for target in targets:
        operation = f"restart {target}"
        request = control_pb2.RestartRequest(target=target, request_id=secrets.token_hex(16))
        reply = cluster.ask(operation, repeatable=True).RestartTasks(request)
        restarted.append(reply.service)
        for path in edited.of(reply.service):
            output.warn(
                f"a restart keeps the deployed {path}; to apply your edits: fairway deploy {reply.service.meta.name}"
            )
        if not as_json:
            print(reply.message)
        elif len(targets) == 1:
            output.print_json(output.plain(reply.service))
        if options.detach:
            continue
        code = _follow(cluster, operation, reply, timeout_ms, Live(sys.stderr if as_json else sys.stdout))
        if code != EXIT_OK:
            return code
    if as_json and len(targets) != 1:
        output.print_items(restarted)
    return EXIT_OK


def _expand(cluster: Cluster, targets: Sequence[str]) -> tuple[list[str], list[objects_pb2.Service]]:
    """Returns what to restart, and the stopped services to start. An app stands for its services; a service or task of
    the same name wins."""
    here = "" if targets else deployed_app_here(cluster, "restart").name
    targets = resolve_all(cluster, "restart", targets)
    if targets and all("/" in target or "." in target for target in targets):
        return targets, []
    views = list_services(cluster, "restart")
    found: list[str] = []
    stopped: list[objects_pb2.Service] = []
    for target in targets or [here]:
        is_service = not here and any(target in (view.service.meta.name, view.service.meta.id) for view in views)
        of_app = [view for view in views if view.service.app == target and not is_service]
        of_app = [view for view in of_app if view.service.stopped or not is_job(view.service)]
        if here and not of_app:
            raise CommandFailed(f"restart {here}", "it has only jobs; `fairway trigger` runs one")
        stopped += [view.service for view in of_app if view.service.stopped]
        found += [full_name(view) for view in of_app if not view.service.stopped] if of_app else [target]
    return found, stopped


def _follow(cluster: Cluster, operation: str, reply: control_pb2.RestartReply, timeout_ms: int, live: Live) -> int:
    service = reply.service
    tasks = control_pb2.ListTasksRequest(app=service.app, service=service.meta.name, all=True)
    if not reply.task_name:
        names = frozenset({service.meta.name})
        following = Following(operation, tasks, reply.revision, names, names)
        return following.follow(cluster, timeout_ms, live, f"Restarted {service.app}/{service.meta.name}")
    started = time.monotonic()
    try:
        for listing in watch_tasks(cluster, operation, tasks, started + timeout_ms / 1000):
            if listing.revision < reply.revision:
                continue
            if not listing.services or listing.services[0].removing:
                raise CommandFailed(operation, f"{service.app}/{service.meta.name} was removed meanwhile", EXIT_REMOVED)
            if _runs(listing, reply.task_name):
                print(f"Restarted in {time.monotonic() - started:.1f}s.", file=live.stream)
                return EXIT_OK
    except WaitedTooLong:
        raise CommandFailed(operation, f"not done in time; see: fairway ps {service.app}", EXIT_TIMED_OUT) from None
    raise AssertionError("a watch goes on until its time is over")


def _runs(listing: control_pb2.ListTasksReply, name: str) -> bool:
    """Whether the slot has a task again, and nothing of it is on its way."""
    of_slot = [task for task in listing.tasks if task.meta.name == name]
    return any(task.status.ready and task.desired == objects_pb2.DESIRED_STATE_RUNNING for task in of_slot)


def stop(options: argparse.Namespace) -> int:
    """Runs `task stop`, and `stop`, which means the app if it has no target."""
    if options.tasks and getattr(options, "name", ""):
        raise CommandFailed(
            "stop", f"--name stops a whole app; type: fairway service stop {options.name}/SERVICE", EXIT_USAGE
        )
    if options.time and not options.tasks:
        raise CommandFailed("stop", "--time is for single tasks; services get their stop_grace_period", EXIT_USAGE)
    if not options.tasks:
        return stop_app(options)
    if hasattr(options, "name") and not options.time and _means_services(options):
        options.targets = options.tasks
        return stop_services(options)
    return _stop_tasks(options)


def _means_services(options: argparse.Namespace) -> bool:
    """Asks a person who names services, since Compose keeps them stopped. Scripts rely on a restart."""
    if options.output == "json" or not has_terminal():
        return False
    views = list_services(connect(options), "stop")
    names = {name for view in views for name in (view.service.meta.name, full_name(view))}
    question = f"Keep {', '.join(options.tasks)} stopped until `fairway start`, rather than replace the task?"
    return names.issuperset(options.tasks) and agrees(question)


def _stop_tasks(options: argparse.Namespace) -> int:
    grace_ms = 0  # the service's own
    if options.time:
        at_once = options.time.strip() in ("0", "0s")
        grace_ms = 1 if at_once else option_duration_ms("--time", options.time)
    cluster, stopped = connect(options), []
    for target in resolve_all(cluster, "stop", options.tasks):
        request = control_pb2.StopTaskRequest(target=target, grace_ms=grace_ms)
        try:
            reply = cluster.ask(f"stop {target}").StopTask(request, timeout=STOP_SECONDS_MAX)
        except CommandFailed as failure:
            if failure.exit_code == EXIT_FAILED and "/" not in target:
                _refuse_app(cluster, target)
            raise
        stopped.append(reply.task)
        if options.output != "json":
            print(reply.message)
    if options.output == "json":
        output.print_one_or_more(stopped)
    return EXIT_OK


def _refuse_app(cluster: Cluster, name: str) -> None:
    """Raises CommandFailed where it is an app."""
    views = list_services(cluster, f"stop {name}")
    if any(view.service.app == name for view in views):
        message = f"this is an app; `fairway stop --name {name}` stops it, `fairway rm {name}` removes it"
        raise CommandFailed(f"stop {name}", message)


def signal(options: argparse.Namespace) -> int:
    cluster, signalled = connect(options), list[str]()
    for target in resolve_all(cluster, "signal", options.targets):
        request = control_pb2.SignalTasksRequest(target=target, signal=options.signal)
        reply = cluster.ask(f"signal {target}").SignalTasks(request)
        signalled += reply.tasks
        if options.output != "json":
            print("\n".join(reply.tasks))
    if options.output == "json":
        output.print_json(signalled)
    return EXIT_OK
