"""Implements `ls`, `ps` and `scale`, which list apps, list tasks and scale services.

A `PlannerFault` records that a reconciler on the leader or a host fails on an object. A "region" is another cluster
that is linked to this one.
"""

from __future__ import annotations

import argparse
import sys
import time
from collections.abc import Iterator, Sequence
from itertools import groupby
from typing import NamedTuple

from cli.commands.long_lists import SUMMARY_ROWS_MAX, TASKS_PER_PAGE, format_counts, pages, wants_summary
from cli.connection import chosen_tenant, connect
from cli.printing import humanize, output
from cli.problems import app_state, problems_if_known, summaries, warn_of_causes
from cli.progress.stages import ended, restarts_always
from cli.regions import about_region, is_not_found, peers_if_known, reading_region, region_names
from cli.targets import list_apps, resolve, resolve_all
from connection.cluster import Cluster
from connection.failure import EXIT_OK, EXIT_USAGE, CommandFailed
from proto import control_pb2, objects_pb2
from proto.faults_pb2 import PlannerFault
from proto.releases_pb2 import Release
from proto.rules.faults import fault_message
from proto.rules.metadata import ALL_TENANTS
from proto.rules.primary import has_primary_probe, role_of
from proto.rules.runs import run_number

# Problems that `ps` already shows in its table or warnings. The names are repeated from spec/alerts.py, which is slow
# to import.
_PROBLEMS_VISIBLE_IN_LISTING = ("below-replicas", "planner-failing")


class Listing(NamedTuple):
    tasks: list[objects_pb2.Task]
    nodes: list[objects_pb2.Node]
    faults: list[PlannerFault]


def ls(options: argparse.Namespace) -> int:
    cluster = connect(options)
    apps = list_apps(cluster)
    problem_report = problems_if_known(cluster) if apps and not options.quiet else None
    now = time.time_ns() // 1_000_000
    code = output.print_list(
        options,
        apps,
        lambda view: view.app.meta.name,
        ("APP", "SERVICES", "TASKS", "JOBS", "DEPLOYS", "CHANGED", "STATE"),
        lambda view: (
            view.app.meta.name,
            str(view.service_count) + f" ({view.service_stopped_count} stopped)" * bool(view.service_stopped_count),
            f"{view.task_running_count - view.task_unready_count}/{view.task_wanted_count}",
            _jobs_text(view),
            str(view.app.generation),
            humanize.age(view.app.meta.updated_unix_ms, now),
            app_state(view, problem_report) + _release_note(view),
        ),
        lambda view: view.app.meta.tenant,
        lambda view: {"state": app_state(view, problem_report)},
    )
    _mention_other_tenants(options, cluster, apps)
    return code


def _jobs_text(view: control_pb2.AppView) -> str:
    paused_note = f" ({view.job_paused_count} paused)" if view.job_paused_count else ""
    return f"{view.job_done_count}/{view.job_count}{paused_note}" if view.job_count else "-"


def _release_note(view: control_pb2.AppView) -> str:
    return f" (release {view.app.release} failed)" if view.release_state == Release.STATE_FAILED else ""


def _mention_other_tenants(options: argparse.Namespace, cluster: Cluster, apps: Sequence[control_pb2.AppView]) -> None:
    if not cluster.tenant and not options.quiet and options.output != "json":
        cluster.tenant = ALL_TENANTS
        listed_ids = {view.app.meta.id for view in apps}
        if hidden_count := sum(view.app.meta.id not in listed_ids for view in list_apps(cluster)):
            sys.stdout.flush()
            command = f"fairway {options.command_words[0]} --all-tenants"
            print(f"{humanize.plural(hidden_count, 'more app')} in other tenants; see: {command}", file=sys.stderr)


def ps(options: argparse.Namespace) -> int:
    cluster = connect_for_tasks(options)
    options.targets = resolve_all(cluster, "list tasks", options.targets, apps_first=True)
    listing = find_tasks(options, cluster)
    show_tasks(options, listing)
    if not options.quiet and options.output != "json":
        _mention_problems(cluster, listing)
        if not options.node:
            _show_other_regions(options, cluster)
        if not listing.tasks and not options.targets and not wants_summary(options, 0):
            _mention_other_tenants(options, cluster, list_apps(cluster))
    return EXIT_OK


def _mention_problems(cluster: Cluster, listing: Listing) -> None:
    """Warns about the listed services' problems and their causes, omitting problems that the listing already shows."""
    service_ids = {task.service_id for task in listing.tasks}
    if service_ids and (problem_report := problems_if_known(cluster)) is not None:
        sys.stdout.flush()
        for line in summaries(
            problem
            for problem in problem_report.problems
            if problem.subject_id in service_ids and problem.name not in _PROBLEMS_VISIBLE_IN_LISTING
        ):
            output.warn(line)
        warn_of_causes(problem_report.problems, service_ids)


def _show_other_regions(options: argparse.Namespace, cluster: Cluster) -> None:
    """Prints the matching tasks of each other region that has any. Failures do not affect the exit status."""
    peers = peers_if_known(cluster)
    for name in region_names(peers)[1:]:
        try:
            with reading_region(cluster, name, peers) as region_cluster:
                listing = find_tasks(options, region_cluster)
        except CommandFailed as failure:
            if not is_not_found(failure):
                output.warn(about_region(name, failure))
            continue
        if listing.tasks or listing.faults:
            print(f"\nRegion {name}:")
            show_tasks(options, listing)


def _lists_whole_host(options: argparse.Namespace) -> bool:
    """Returns whether the command lists all tasks of one host, whatever their app or tenant."""
    return bool(options.node) and not options.targets and not chosen_tenant(options)


def connect_for_tasks(options: argparse.Namespace) -> Cluster:
    return connect(options, all_tenants=_lists_whole_host(options))


def find_tasks(options: argparse.Namespace, cluster: Cluster) -> Listing:
    tasks: dict[str, objects_pb2.Task] = {}
    nodes: dict[str, objects_pb2.Node] = {}
    faults: dict[str, PlannerFault] = {}
    for request in _requests(options, cluster):
        target = "/".join(filter(None, (request.app, request.service)))
        method = cluster.read(f"list tasks of {target}" if target else "list tasks").ListTasks
        for reply in pages(method, request, TASKS_PER_PAGE):
            tasks.update((task.meta.id, task) for task in reply.tasks)
            nodes.update((node.meta.id, node) for node in reply.nodes)
            faults.update((fault.meta.id, fault) for fault in reply.faults)
    return Listing(sorted(tasks.values(), key=_sort_key), [*nodes.values()], [*faults.values()])


def show_tasks(options: argparse.Namespace, listing: Listing) -> None:
    tasks, nodes, faults = listing
    on_host = _lists_whole_host(options)
    show_tenants = options.all_tenants or any(task.meta.tenant not in ("", "default") for task in tasks if on_host)
    if wants_summary(options, len(tasks)):
        _summarise_tasks(tasks, tenants=show_tenants)
    elif options.quiet:
        print("".join(f"{task.meta.id}\n" for task in tasks), end="")
    elif options.output == "json":
        output.print_items(tasks)
    else:
        print_tasks(tasks, nodes, wide=options.output == "wide", tenants=show_tenants)
    for fault in faults:
        output.warn(fault_message(fault))


def _requests(options: argparse.Namespace, cluster: Cluster) -> Iterator[control_pb2.ListTasksRequest]:
    """Yields one request per target. An app takes precedence over a service of the same name."""
    apps: set[str] = set()
    if any("/" not in target for target in options.targets):
        apps = {view.app.meta.name for view in list_apps(cluster)}
    for target in options.targets or [""]:
        app, slash, service = target.partition("/")
        if not slash:
            app, service = (target, "") if target in apps else ("", target)
        yield control_pb2.ListTasksRequest(node=options.node, all=options.all, app=app, service=service)


def _sort_key(task: objects_pb2.Task) -> tuple[str, str, str, int, bool, int]:
    return task.meta.tenant, task.app, task.service, task.slot, ended(task), -task.meta.created_unix_ms


def print_tasks(
    tasks: Sequence[objects_pb2.Task], nodes: Sequence[objects_pb2.Node], *, wide: bool, tenants: bool = False
) -> None:
    """Prints a table of tasks, taking the host names from `nodes`."""
    now = time.time_ns() // 1_000_000
    names = {node.meta.id: node.meta.name for node in nodes}
    headings = ["TASK", "HOST", "STATE", "READY", "AGE", "MESSAGE"]
    if wide:
        headings[5:5] = ["ID", "ADDRESS", "RUN", "IMAGE"]
    has_roles = any(has_primary_probe(task.spec) for task in tasks)
    headings[4:4] = ["ROLE"] * has_roles
    rows = []
    for task in tasks:
        row = [
            f"{task.app}/{task.meta.name}",
            names.get(task.node_id, "(removed)") if task.node_id else "-",
            format_state(task),
            _format_ready(task),
            humanize.age(task.status.started_unix_ms or task.meta.created_unix_ms, now),
            task.status.message or task.desired_message,
        ]
        if wide:
            row[5:5] = [task.meta.id, task.address or "-", _run_text(task), task.spec.container.image]
        row[4:4] = [role_of(task, task.spec) or "-"] * has_roles
        rows.append([task.meta.tenant, *row] if tenants else row)
    output.print_table(["TENANT", *headings] if tenants else headings, rows)


def _summarise_tasks(tasks: Sequence[objects_pb2.Task], *, tenants: bool) -> None:
    services = [list(service_tasks) for _, service_tasks in groupby(tasks, key=lambda task: _sort_key(task)[:3])]
    states = format_counts(map(format_state, tasks)) or "none"
    print(f"{humanize.plural(len(tasks), 'task')} of {humanize.plural(len(services), 'service')}: {states}")
    rows = []
    for service_tasks in services:
        desired_tasks = (task for task in service_tasks if task.desired == objects_pb2.DESIRED_STATE_RUNNING)
        if unready_tasks := [task for task in desired_tasks if _format_ready(task) == "no"]:
            first_task = unready_tasks[0]
            row = [
                f"{first_task.app}/{first_task.service}",
                str(len(service_tasks)),
                format_counts(map(format_state, unready_tasks)),
                first_task.status.message,
            ]
            rows.append([first_task.meta.tenant, *row] if tenants else row)
    if rows:
        print()
        output.print_table(["TENANT"] * tenants + ["SERVICE", "TASKS", "NOT READY", "MESSAGE"], rows[:SUMMARY_ROWS_MAX])
    overflow_note = f"{len(rows) - SUMMARY_ROWS_MAX} more services have tasks that are not ready. " * (
        len(rows) > SUMMARY_ROWS_MAX
    )
    print(f"\n{overflow_note}To list tasks, name a service or add -o wide.")


def _run_text(task: objects_pb2.Task) -> str:
    return "-" if restarts_always(task) else str(run_number(task))


def _format_ready(task: objects_pb2.Task) -> str:
    """Returns the READY column: "yes", "no", or "done" for a task that was meant to finish and succeeded."""
    if task.status.ready:
        return "yes"
    succeeded = task.status.state == objects_pb2.TASK_STATE_EXITED and task.status.exit_code == 0
    runs_to_completion = task.desired == objects_pb2.DESIRED_STATE_RUNNING and not restarts_always(task)
    return "done" if succeeded and runs_to_completion else "no"


def format_state(task: objects_pb2.Task) -> str:
    """Formats a task's state, such as "running (unhealthy)", "exited (3)" or "failed (out of memory)"."""
    status = task.status
    state = humanize.enum(objects_pb2.TaskState.DESCRIPTOR, status.state) or "new"
    if status.out_of_memory:
        return f"{state} (out of memory)"
    if ended(task) and status.health == objects_pb2.HEALTH_UNHEALTHY:
        return f"{state} (unhealthy)"
    if ended(task) and status.state != objects_pb2.TASK_STATE_LOST and status.finished_unix_ms:
        return f"{state} ({status.exit_code})"
    if status.state == objects_pb2.TASK_STATE_RUNNING and status.health == objects_pb2.HEALTH_UNHEALTHY:
        return f"{state} (unhealthy)"
    if status.state == objects_pb2.TASK_STATE_RUNNING and status.health == objects_pb2.HEALTH_NOT_READY:
        return f"{state} (not ready)"
    return state


def scale(options: argparse.Namespace) -> int:
    requests = [_parse_scale_request(text, number, options) for number, text in enumerate(options.counts)]
    cluster = connect(options)
    services = []
    for request in requests:
        request.service = resolve(cluster, "scale", request.service)
        reply = cluster.ask(f"scale {request.service} to {request.replicas}", repeatable=True).ScaleService(request)
        services.append(reply.service)
        for warning in reply.warnings:
            output.warn(warning)
        if options.output != "json":
            name = f"{reply.service.app}/{reply.service.meta.name}"
            print(f"{name}: {humanize.plural(reply.service.spec.replicas, 'task')} wanted")
    if options.output == "json":
        output.print_items(services)
    return EXIT_OK


def _parse_scale_request(text: str, index: int, options: argparse.Namespace) -> control_pb2.ScaleServiceRequest:
    """Parses "web=3", or "web" with `--replicas 3`, into a request."""
    service, equals, count = text.rpartition("=")
    if not equals and options.replicas:
        service = text
        count = options.replicas
    if not service or not (count.isascii() and count.isdigit()):
        next_argument = options.counts[index + 1 : index + 2]
        suggested_count = (
            next_argument[0] if next_argument and next_argument[0].isdecimal() else options.replicas or "3"
        )
        message = f"{text!r} is not SERVICE=N; type: fairway scale {service or text}={suggested_count}"
        raise CommandFailed("scale", message, EXIT_USAGE)
    from spec.placement import REPLICAS_MAX  # imported late, since `ps` does not need it

    if int(count) > REPLICAS_MAX:
        raise CommandFailed("scale", f"{count} is more than {REPLICAS_MAX} tasks", EXIT_USAGE)
    return control_pb2.ScaleServiceRequest(service=service, replicas=int(count))
