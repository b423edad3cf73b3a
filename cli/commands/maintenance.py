"""Implements the `maintenance` commands.

A maintenance run does some work on the hosts a few at a time, such as running a script, rebooting or upgrading Fairway.
A schedule starts runs in recurring time windows. A forecast says what a run would do on each host, and what would block
it.
"""

from __future__ import annotations

import argparse
import sys
import time
import uuid
from collections.abc import Sequence
from pathlib import Path

from google.protobuf.message import Message

from cli.commands.inspect import fetch
from cli.connection import connect
from cli.printing import humanize, output
from cli.printing.forecasts import dry_run_ending, forecast_lines, warn_of_forecast
from cli.progress import maintenance as progress
from cli.progress.paused_runs import advice
from cli.progress.waiting import Wait, waiting
from cli.upgrading.install import Retry, install
from cli.upgrading.open_runs import skip_newer_hosts
from connection.cluster import Cluster, require_levels
from connection.failure import EXIT_FAILED, EXIT_OK, EXIT_PAUSED, EXIT_USAGE, CommandFailed
from proto import maintenance_pb2 as maintenance
from proto.maintenance_pb2 import Maintenance, MaintenanceHost, SteerMaintenanceRequest
from spec.encodings import NotText, read_text
from spec.maintenance import runs as rules
from spec.maintenance.windows import Calendar
from spec.problems import Diagnostics, KeyPath
from spec.table import Table


def run(options: argparse.Namespace) -> int:
    request = maintenance.StartMaintenanceRequest()
    read_options(rules.RUN, options, request.spec)
    if options.package is not None:
        return install(connect(options, all_tenants=True), request.spec, options, follow)
    if options.sha256 is not None or options.allow_downgrade:
        _raise_if_problems(["--sha256 and --allow-downgrade belong to --upgrade-fairway"])
    request.script = _read_script(request.spec)
    return start(connect(options, all_tenants=True), request, options)


def start(cluster: Cluster, request: maintenance.StartMaintenanceRequest, options: argparse.Namespace) -> int:
    """Starts a run and follows its progress, honouring the `dry_run`, `detach` and `output` options."""
    _raise_if_problems(rules.run_problems(request.spec, request.script))
    require_levels(cluster, "start maintenance", rules.needed_levels(request.spec))
    request.dry_run = options.dry_run
    request.request_id = uuid.uuid4().hex
    reply = cluster.ask("start maintenance", repeatable=True).StartMaintenance(request)
    if not reply.HasField("run"):
        if options.output == "json":
            output.print_json(output.plain(reply))
        else:
            print(*forecast_lines(reply.hosts, request.spec), dry_run_ending(reply.hosts), sep="\n")
        return EXIT_FAILED if any(host.obstacles for host in reply.hosts) else EXIT_OK
    warn_of_forecast(reply.hosts, request.spec)
    message = (
        f"Started {reply.run.meta.name} on {humanize.plural(len(reply.hosts), 'host')}: {rules.work_text(request.spec)}"
    )
    return (
        output.print_result(options, reply.run, message)
        if options.detach
        else follow(cluster, options, reply.run, message)
    )


def follow(
    cluster: Cluster,
    options: argparse.Namespace,
    started_run: Maintenance,
    heading: str,
    retry: Retry = lambda _run: None,
) -> int:
    """Shows a run until it ends or pauses, and returns the exit status. `retry` may resume the run, once."""
    stream = sys.stderr if options.output == "json" else sys.stdout
    name = started_run.meta.name
    print(heading, file=stream, flush=True)
    with waiting(cluster, name, None, f"The run continues; 'fairway maintenance pause {name}' pauses it.") as wait:
        final_run = progress.follow(wait, started_run, stream)
        if (resumed_run := retry(final_run)) is not None:
            final_run = progress.follow(wait, resumed_run, stream)
    output.print_result(options, final_run, _summary(cluster, final_run))
    for host in rules.hosts_in(final_run, MaintenanceHost.STATE_DONE):
        if host.warning:
            output.warn(f"{host.name}: {host.warning}")
    if final_run.state == Maintenance.STATE_PAUSED:
        return EXIT_PAUSED
    succeeded = final_run.state == Maintenance.STATE_DONE and not any(host.failure for host in final_run.hosts)
    return EXIT_OK if succeeded else EXIT_FAILED


def _summary(cluster: Cluster, current_run: Maintenance) -> str:
    name = current_run.meta.name
    if rules.has_ended(current_run):
        duration = humanize.age(current_run.meta.created_unix_ms, current_run.ended_unix_ms)
        return f"{name} ended after {duration}: {current_run.message}"
    message = current_run.message or progress.progress_text(current_run, time.time_ns() // 1_000_000)
    lines = [f"{name} is {progress.state_text(current_run)}: {message}"]
    if current_run.state == Maintenance.STATE_PAUSED:
        lines += advice(cluster, current_run)
    return "\n".join(lines)


def ls(options: argparse.Namespace) -> int:
    now = time.time_ns() // 1_000_000
    return output.print_list(
        options,
        _list_runs(connect(options, all_tenants=True), ""),
        lambda run: run.meta.name,
        ["RUN", "STATE", "DONE", "AGE", "STARTED BY", "ACTION"],
        lambda run: [
            run.meta.name,
            progress.state_text(run),
            f"{len(rules.hosts_in(run, MaintenanceHost.STATE_DONE))}/{len(run.hosts)}",
            humanize.age(run.meta.created_unix_ms, now),
            run.started_by,
            rules.work_text(run.spec),
        ],
    )


def show(options: argparse.Namespace) -> int:
    cluster = connect(options, all_tenants=True)
    current_run = _find_run(cluster, options.run_name)
    heading = f"{current_run.meta.name}, started by {current_run.started_by}: {rules.work_text(current_run.spec)}"
    if options.follow:
        return follow(cluster, options, current_run, heading)
    rows = [progress.host_row(host, time.time_ns() // 1_000_000) for host in current_run.hosts]
    return output.print_result(
        options,
        current_run,
        "\n".join([heading, *output.table(progress.HEADINGS, rows), _summary(cluster, current_run)]),
    )


def logs(options: argparse.Namespace) -> int:
    cluster = connect(options, all_tenants=True)
    current_run = _find_run(cluster, options.run_name)
    names = {host.name for host in current_run.hosts}
    if unknown_hosts := sorted(set(options.host) - names):
        raise CommandFailed("maintenance logs", f"{current_run.meta.name} has no host {unknown_hosts[0]!r}")
    names = set(options.host) or names
    outputs = progress.Outputs(cluster, current_run)
    code = EXIT_OK
    updates = progress.watch(Wait(cluster), current_run) if options.follow else ()
    for latest_run in updates:
        current_run = latest_run
        for line in outputs.available_lines([host for host in current_run.hosts if host.name in names]):
            print(line, flush=True)
    for host in current_run.hosts:
        if host.name not in names:
            continue
        try:
            for line in outputs.new_lines(host, to_the_end=True):
                print(line)
        except CommandFailed as failure:
            output.warn(str(failure))
            code = EXIT_FAILED
    return code


def pause(options: argparse.Namespace) -> int:
    updated_run = _control_run(connect(options, all_tenants=True), options, SteerMaintenanceRequest.VERB_PAUSE)
    return output.print_result(
        options, updated_run, f"Paused {updated_run.meta.name}. Hosts that are in progress finish."
    )


def resume(options: argparse.Namespace) -> int:
    cluster = connect(options, all_tenants=True)
    updated_run = _control_run(cluster, options, SteerMaintenanceRequest.VERB_RESUME)
    message = f"Resumed {updated_run.meta.name}."
    return (
        output.print_result(options, updated_run, message)
        if options.detach
        else follow(cluster, options, updated_run, message)
    )


def skip(options: argparse.Namespace) -> int:
    cluster = connect(options, all_tenants=True)
    updated_run = _control_run(cluster, options, SteerMaintenanceRequest.VERB_SKIP, options.node)
    return output.print_result(options, updated_run, f"Skipped {options.node}. {_summary(cluster, updated_run)}")


def abort(options: argparse.Namespace) -> int:
    updated_run = _control_run(connect(options, all_tenants=True), options, SteerMaintenanceRequest.VERB_ABORT)
    return output.print_result(options, updated_run, f"Aborted {updated_run.meta.name} and removed its cordons.")


def schedule_set(options: argparse.Namespace) -> int:
    request = maintenance.SetScheduleRequest()
    read_options(rules.SCHEDULE, options, request.schedule)
    request.schedule.sealed_script = _read_script(request.schedule.spec)
    _raise_if_problems(rules.schedule_problems(request.schedule))
    cluster = connect(options, all_tenants=True)
    operation = f"set schedule {options.name}"
    spec = request.schedule.spec
    require_levels(cluster, operation, rules.needed_levels(spec))
    reply = cluster.ask(operation).SetSchedule(request)
    lines = [f"The next window of {options.name} opens {_format_next_window(reply.schedule)}."]
    if options.output == "json":
        warn_of_forecast(reply.hosts, spec)
    elif reply.hosts:  # an older cluster sends none
        lines += ["This is what a run would do now.", *forecast_lines(reply.hosts, spec)]
    return output.print_result(options, reply.schedule, "\n".join(lines))


def schedule_ls(options: argparse.Namespace) -> int:
    return output.print_list(
        options,
        sorted(
            fetch(connect(options, all_tenants=True), "schedule", "").schedules, key=lambda schedule: schedule.meta.name
        ),
        lambda schedule: schedule.meta.name,
        ["SCHEDULE", "WINDOWS", "NEXT", "LAST", "ACTION"],
        lambda schedule: [
            schedule.meta.name,
            "; ".join(schedule.windows),
            _format_next_window(schedule),
            schedule.last_result or "-",
            rules.work_text(schedule.spec),
        ],
    )


def schedule_rm(options: argparse.Namespace) -> int:
    request = maintenance.RemoveScheduleRequest(name=options.name)
    connect(options, all_tenants=True).ask(f"remove schedule {options.name}").RemoveSchedule(request)
    print(options.name)
    return EXIT_OK


def _format_next_window(schedule: maintenance.MaintenanceSchedule) -> str:
    try:
        calendar = Calendar((), schedule.time_zone)
    except ValueError:  # this machine does not know the time zone
        return humanize.timestamp(schedule.next_start_unix_ms)
    return calendar.text(schedule.next_start_unix_ms) if schedule.next_end_unix_ms else "never"


def read_options(table: Table, options: argparse.Namespace, message: Message) -> None:
    values = {field.key: getattr(options, field.key.replace("-", "_")) for field in table.fields}
    findings = Diagnostics()
    table.read({key: value for key, value in values.items() if value}, message, KeyPath(findings))
    _raise_if_problems([f"--{problem}" for problem in findings.problems])


def _read_script(spec: maintenance.MaintenanceSpec) -> bytes:
    """Reads the script as UTF-8 with Unix line endings, and reduces its path in `spec` to the file name."""
    if not spec.script_name:
        return b""
    path = Path(spec.script_name)
    spec.script_name = path.name
    try:
        return read_text(path, rules.SCRIPT_BYTES_MAX).replace("\r\n", "\n").encode()
    except (OSError, NotText) as error:
        raise CommandFailed(f"read {path}", getattr(error, "strerror", "") or str(error)) from error


def _raise_if_problems(problems: Sequence[str]) -> None:
    if problems:
        raise CommandFailed("maintenance", "; ".join(problems), EXIT_USAGE)


def _list_runs(cluster: Cluster, name: str) -> list[Maintenance]:
    return sorted(fetch(cluster, "maintenance", name).maintenances, key=lambda run: run.number)


def _find_run(cluster: Cluster, name: str) -> Maintenance:
    """Returns the named run. Without a name, returns the only unfinished run, or else the latest one."""
    runs = _list_runs(cluster, f"run-{name}" if name.isdecimal() else name)
    candidates = [run for run in runs if not rules.has_ended(run)] or runs[-1:]
    if not candidates:
        raise CommandFailed("maintenance", "there has been no run; start one with 'fairway maintenance run'")
    if len(candidates) > 1:
        _raise_if_problems([f"several runs are open; name one of {', '.join(run.meta.name for run in candidates)}"])
    return candidates[0]


def _control_run(
    cluster: Cluster, options: argparse.Namespace, verb: SteerMaintenanceRequest.Verb.ValueType, host: str = ""
) -> Maintenance:
    """Pauses, resumes or aborts a run, or makes it skip `host`. Returns the updated run."""
    current_run = _find_run(cluster, options.run_name)
    request = SteerMaintenanceRequest(run=current_run.meta.id, verb=verb, host=host)
    skip_newer_hosts(cluster, current_run, request)
    operation = f"maintenance {humanize.enum(SteerMaintenanceRequest.Verb.DESCRIPTOR, verb)}"
    return cluster.ask(operation).SteerMaintenance(request).run
