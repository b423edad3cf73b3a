"""Implements `chaos kill`, `partition`, `cpu` and `disk`.

Each injects a fault into a service's tasks. The cluster removes the fault when the command's API call ends.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import signal
import subprocess
import sys
import time

from cli.connection import connect
from cli.durations import option_duration_ms
from cli.printing import humanize, output
from cli.targets import resolve
from connection.failure import EXIT_FOUND_BROKEN, EXIT_INTERRUPTED, EXIT_OK, EXIT_UNREACHABLE, EXIT_USAGE, CommandFailed
from proto.chaos_pb2 import ChaosReport, RunChaosRequest, TaskFault
from spec.values import size_bytes

CHECK_INTERVAL_S = 1.0
CHECK_S_MAX = 5.0
OVERTIME_S_MAX = 60.0  # added to the fault's duration and the recovery time to get the call's timeout


def kill(options: argparse.Namespace) -> int:
    return _run(options, TaskFault(kind=TaskFault.KIND_KILL))


def partition(options: argparse.Namespace) -> int:
    return _run(options, TaskFault(kind=TaskFault.KIND_PARTITION))


def cpu(options: argparse.Namespace) -> int:
    return _run(options, TaskFault(kind=TaskFault.KIND_CPU, workers=_require_count("--workers", options.workers)))


def disk(options: argparse.Namespace) -> int:
    fault = TaskFault(kind=TaskFault.KIND_DISK, path=options.path)
    if options.size is not None:
        try:
            fault.size_bytes = size_bytes(options.size)
        except ValueError as error:
            raise CommandFailed("--size", str(error), EXIT_USAGE) from error
        if not fault.size_bytes:
            raise CommandFailed("--size", "it must be more than 0", EXIT_USAGE)
    return _run(options, fault)


def _require_count(name: str, value: int) -> int:
    if not 0 < value < 1 << 32:
        raise CommandFailed(name, f"{value} is out of range", EXIT_USAGE)
    return value


def _run(options: argparse.Namespace, fault: TaskFault) -> int:
    operation = f"experiment on {options.service}"
    fault.duration_ms = option_duration_ms("--for", options.duration)
    request = RunChaosRequest(
        service=options.service,
        fault=fault,
        task_count=_require_count("--tasks", options.tasks),
        recovery_ms_max=option_duration_ms("--recovery", options.recovery, 0),
    )
    if problem := _run_check(options.check):
        raise CommandFailed(operation, f"{problem} before the experiment; nothing was done")
    report = ChaosReport(service=options.service, fault=fault)
    code = EXIT_FOUND_BROKEN
    try:
        problem = _follow(options, operation, request, report)
    except KeyboardInterrupt:
        problem = "interrupted"
        code = EXIT_INTERRUPTED
    except CommandFailed as failure:
        if not report.tasks:
            raise
        code = failure.exit_code
        problem = "the cluster stopped answering" if code == EXIT_UNREACHABLE else str(failure)
    if problem:
        report.outcome = ChaosReport.OUTCOME_ABORTED
        report.message = problem
    _print_report(options, report)
    return EXIT_OK if report.outcome == ChaosReport.OUTCOME_PASSED else code


def _follow(options: argparse.Namespace, operation: str, request: RunChaosRequest, report: ChaosReport) -> str:
    """Updates `report` until the experiment ends or the check fails. Returns the check's failure, or ""."""
    timeout_s = (request.fault.duration_ms + request.recovery_ms_max) / 1000 + OVERTIME_S_MAX
    cluster = connect(options)
    request.service = resolve(cluster, operation, request.service)
    replies = cluster.stream(operation, lambda control: control.RunChaos(request, timeout=timeout_s))
    check_at_s = 0.0
    with contextlib.closing(replies):
        for reply in replies:
            if options.output != "json":
                for task in reply.tasks[len(report.tasks) :]:
                    print(f"Hit:      {task.name} on {task.node}", flush=True)
            report.CopyFrom(reply)
            is_check_due = not report.outcome and report.tasks and time.monotonic() >= check_at_s
            if is_check_due or report.outcome == ChaosReport.OUTCOME_PASSED:
                if problem := _run_check(options.check):
                    return problem
                check_at_s = time.monotonic() + CHECK_INTERVAL_S
    return ""


def _run_check(command: str | None) -> str:
    """Runs the --check command. Returns why it failed, or "" if it passed or none was given."""
    if not command:
        return ""
    devnull = subprocess.DEVNULL
    # A shell is safe here, since the user gave the command. Windows ignores `process_group`.
    with subprocess.Popen(command, shell=True, stdin=devnull, stdout=devnull, process_group=0) as process:  # noqa: S602
        try:
            code = process.wait(CHECK_S_MAX)
        except subprocess.TimeoutExpired:
            return f"the check took more than {CHECK_S_MAX:g} s"
        finally:
            if sys.platform == "win32":
                process.kill()
            elif process.returncode is None:
                os.killpg(process.pid, signal.SIGKILL)
    return f"the check exited with {code}" if code else ""


def _print_report(options: argparse.Namespace, report: ChaosReport) -> None:
    if options.output == "json":
        output.print_json(output.plain(report))
        return
    outcome = humanize.enum(ChaosReport.Outcome.DESCRIPTOR, report.outcome).replace("_", " ")
    print(f"Ready:    {report.ready_before} before, {report.ready_min} at worst, {report.ready} at the end")
    print(f"Degraded: {report.degraded_ms / 1000:.1f} s of {report.elapsed_ms / 1000:.1f} s")
    print(f"Outcome:  {': '.join(filter(None, [outcome, report.message]))}")
