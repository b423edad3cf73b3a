"""Stops and starts apps and services."""

from __future__ import annotations

import argparse
import sys
from collections.abc import Iterable, Sequence

from cli.connection import Cluster, connect
from cli.durations import option_duration_ms
from cli.failure import EXIT_FAILED, EXIT_OK, EXIT_USAGE, CommandFailed
from cli.printing import output
from cli.progress.live import Live
from cli.progress.rollouts import Following
from cli.targets import chosen_app, deployed_app_here, list_apps, one_service, resolve_all
from proto.control_pb2 import ListTasksRequest, ServicesRequest
from proto.objects_pb2 import Service


def stop_app(options: argparse.Namespace) -> int:
    return _run(options, "stop", options.name, ())


def stop(options: argparse.Namespace) -> int:
    return _run(options, "stop", "", options.targets)


def start(options: argparse.Namespace) -> int:
    return _run(options, "start", options.name, options.targets)


def start_services(options: argparse.Namespace, cluster: Cluster, requests: Sequence[ServicesRequest]) -> int:
    return _change(options, cluster, "start", requests)[0]


def by_app(services: Iterable[Service]) -> list[ServicesRequest]:
    requests: dict[str, ServicesRequest] = {}
    for service in services:
        requests.setdefault(service.app, ServicesRequest(app=service.app)).names.append(service.meta.name)
    return [*requests.values()]


def _run(options: argparse.Namespace, verb: str, app: str | None, targets: Sequence[str]) -> int:
    if "" in targets:
        raise CommandFailed(verb, "the name is empty", EXIT_USAGE)
    cluster = connect(options)
    if not app and chosen_app():
        targets = resolve_all(cluster, verb, targets)
    if not (app or targets):
        app = deployed_app_here(cluster, verb, "name an app with --name").name
    requests = [ServicesRequest(app=app, names=targets)] if app else _find(cluster, verb, targets)
    code, names = _change(options, cluster, verb, requests)
    if options.output == "json":
        output.print_json({"services": names})
    return code


def _find(cluster: Cluster, verb: str, targets: Sequence[str]) -> list[ServicesRequest]:
    """Looks up all targets before anything is changed. A service wins over an app of the same name."""
    services, apps = [], []
    for target in targets:
        try:
            services.append(one_service(cluster, f"{verb} {target}", target).service)
        except CommandFailed as failure:
            if failure.exit_code != EXIT_FAILED or all(each.app.meta.name != target for each in list_apps(cluster)):
                raise
            apps.append(ServicesRequest(app=target))
    return [*apps, *by_app(services)]


def _change(
    options: argparse.Namespace, cluster: Cluster, verb: str, requests: Sequence[ServicesRequest]
) -> tuple[int, list[str]]:
    """Stops or starts the services of one app after the other. Returns the exit code and their full names."""
    timeout_ms, stops = option_duration_ms("--timeout", options.timeout), verb == "stop"
    stream = sys.stderr if options.output == "json" else sys.stdout
    going, done = ("Stopping", "Stopped") if stops else ("Starting", "Started")
    names: list[str] = []
    for request in requests:
        operation = f"{verb} {request.app}"
        control = cluster.ask(operation, repeatable=True)
        reply = control.StopServices(request) if stops else control.StartServices(request)
        names += [f"{request.app}/{name}" for name in reply.names]
        print(f"{going} {request.app}: {', '.join(reply.names)}", file=stream)
        if options.detach:
            continue
        tasks = ListTasksRequest(app=request.app, all=True)
        following = Following(
            operation,
            tasks,
            reply.revision,
            services=reply.names,
            unproven=reply.names,
            only_services=True,
            stops=stops,
        )
        if (code := following.follow(cluster, timeout_ms, Live(stream), done)) != EXIT_OK:
            return code, names
    return EXIT_OK, names
