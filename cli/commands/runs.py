"""Implements `cancel`, and finds the run that `--run` names. A "run" is one numbered execution of a job.

A `*_LEVEL` is a feature level: the cluster reaches it once all hosts run a version that has those features.
"""

from __future__ import annotations

import argparse
import re

from cli.commands.long_lists import TASKS_PER_PAGE, pages
from cli.connection import connect
from cli.durations import option_duration_ms
from cli.feature_level import require_level
from cli.printing import output
from cli.progress.stages import ended
from cli.progress.tasks import watch_tasks
from cli.progress.waiting import waiting
from cli.targets import one_service, resolve
from connection.cluster import Cluster
from connection.failure import EXIT_OK, EXIT_USAGE, CommandFailed
from proto.control_pb2 import ListTasksRequest, SteerRolloutRequest
from proto.rules.levels import ORDER_LEVEL
from proto.rules.runs import run_number


def cancel(options: argparse.Namespace) -> int:
    """Cancels a job's run and, unless detached, waits until its tasks have ended."""
    timeout_ms = option_duration_ms("--timeout", options.timeout)
    number = _parse_run(options.run_number) if options.run_number else 0
    cluster = connect(options)
    operation = f"cancel {options.service}"
    require_level(cluster, operation, ORDER_LEVEL, "cancelled runs")
    name = resolve(cluster, operation, options.service)
    reply = cluster.ask(operation).SteerRollout(
        SteerRolloutRequest(service=name, action=SteerRolloutRequest.CANCEL, run=number)
    )
    if options.output == "json":
        output.print_json(output.plain(reply.service))
    else:
        print(reply.message)
    if options.detach:
        return EXIT_OK
    request = ListTasksRequest(app=reply.service.app, all=True)
    with waiting(cluster, operation, timeout_ms, f"Its tasks are still stopping; see: fairway ps {name}") as wait:
        for listing in watch_tasks(cluster, operation, request, wait.deadline_s):
            job_tasks = (task for task in listing.tasks if task.service_id == reply.service.meta.id)
            if listing.revision >= reply.revision and not any(
                task.interrupted and not ended(task) for task in job_tasks
            ):
                break
    return EXIT_OK


def _parse_run(text: str) -> int:
    if not re.fullmatch(r"[1-9][0-9]{0,17}", text):
        raise CommandFailed("--run", f"{text!r} is not the number of a run", EXIT_USAGE)
    return int(text)


def task_ids_of_run(cluster: Cluster, name: str, text: str) -> list[str]:
    """Returns the task IDs of one run of a service, including retries. Raises CommandFailed if it has none."""
    operation = f"find run {text} of {name}"
    service = one_service(cluster, operation, name).service
    request = ListTasksRequest(app=service.app, service=service.meta.name, all=True)
    replies = pages(cluster.read(operation).ListTasks, request, TASKS_PER_PAGE)
    tasks = [task for reply in replies for task in reply.tasks if task.node_id]
    numbers = sorted(set(map(run_number, tasks)))
    number = max(numbers, default=0) if text == "last" else _parse_run(text)
    if number not in numbers:
        raise CommandFailed(operation, f"the runs that have a log are: {', '.join(map(str, numbers)) or 'none'}")
    return [task.meta.id for task in tasks if run_number(task) == number]
