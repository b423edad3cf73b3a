"""Follows a maintenance run: its hosts and steps, and what its commands print.

A maintenance run works through hosts to update or reboot them.
"""

from __future__ import annotations

import contextlib
import time
from collections.abc import Iterator, Sequence
from typing import TextIO

from cli.printing import humanize, output
from cli.progress.live import Live
from cli.progress.waiting import Wait
from connection.cluster import Cluster
from connection.failure import CommandFailed
from connection.plain_text import escape_controls
from proto import control_pb2
from proto import maintenance_pb2 as maintenance
from proto.maintenance_pb2 import Maintenance, MaintenanceHost
from spec.maintenance.runs import DEADLINE_MS, has_ended, hosts_in, step_of

ANSWER_SECONDS_MAX = 5.0  # short, because the queried host may be the one that reboots
LINE_BYTES_MAX = 64 << 10
HEADINGS = ("HOST", "STATE", "STEP", "TIME", "MESSAGE")


def watch(wait: Wait, run: Maintenance) -> Iterator[Maintenance]:
    """Yields the run's latest state until it has ended or paused. Raises CommandFailed."""
    operation = f"follow {run.meta.name}"
    request = control_pb2.InspectRequest(kind="maintenance", name=run.meta.id)
    wait.outage_s_max = max(wait.outage_s_max, (run.spec.deadline_ms or DEADLINE_MS) / 1000)
    replies = wait.poll(lambda: wait.cluster.ask(operation).Inspect(request, timeout=ANSWER_SECONDS_MAX))
    yield run
    while run.state == Maintenance.STATE_RUNNING or hosts_in(run, MaintenanceHost.STATE_RUNNING):
        run = next(replies).maintenances[0]
        yield run


class Outputs:
    """Reads the output of a run's commands from its hosts, returning each line once."""

    def __init__(self, cluster: Cluster, run: Maintenance) -> None:
        self._cluster = cluster
        self._run_id = run.meta.id
        self._offsets: dict[str, int] = {}
        # Each host's state when its output was last read to the end.
        self._state_when_read: dict[str, MaintenanceHost] = {}

    def skip_output(self, host: MaintenanceHost) -> None:
        """Skips a host's output until its state changes."""
        self._state_when_read[host.node_id] = host

    def new_lines(self, host: MaintenanceHost, *, to_the_end: bool = False) -> Iterator[str]:
        """Yields a host's unread lines, with `to_the_end` even an incomplete one. Raises CommandFailed."""
        has_output = host.programs_ended or step_of(host) >= maintenance.MAINTENANCE_STEP_ACTION
        if not has_output or self._state_when_read.get(host.node_id) == host:
            return
        is_running = host.state == MaintenanceHost.STATE_RUNNING
        while data := self._read(host):
            complete_lines = data[: data.rfind(b"\n") + 1]
            if not complete_lines and is_running and not to_the_end and len(data) < LINE_BYTES_MAX:
                return
            self._offsets[host.node_id] = self._offsets.get(host.node_id, 0) + len(complete_lines or data)
            for line in (complete_lines or data).removesuffix(b"\n").split(b"\n"):
                visible_text = line.rstrip(b"\r").rpartition(b"\r")[2]  # dpkg overwrites its progress
                yield f"{host.name} | {escape_controls(visible_text.decode(errors='replace'))}"
        if not is_running:
            self._state_when_read[host.node_id] = host

    def available_lines(self, hosts: Sequence[MaintenanceHost]) -> Iterator[str]:
        """Yields the unread lines of all reachable hosts. The others are read once they are reachable again."""
        for host in hosts:
            if (host.state, step_of(host)) != (MaintenanceHost.STATE_RUNNING, maintenance.MAINTENANCE_STEP_REBOOT):
                with contextlib.suppress(CommandFailed):
                    yield from self.new_lines(host)

    def _read(self, host: MaintenanceHost) -> bytes:
        request = maintenance.ReadMaintenanceLogRequest(
            run_id=self._run_id, node_id=host.node_id, offset_bytes=self._offsets.get(host.node_id, 0)
        )
        operation = f"read the output of {host.name}"
        return self._cluster.ask(operation).ReadMaintenanceLog(request).data


def follow(wait: Wait, run: Maintenance, stream: TextIO) -> Maintenance:
    """Shows a run until it ends or pauses: as a table on a terminal, and as one line per change in a pipe."""
    live = Live(stream)
    outputs = Outputs(wait.cluster, run)
    previous = run
    for host in hosts_in(run, MaintenanceHost.STATE_DONE, MaintenanceHost.STATE_SKIPPED):
        outputs.skip_output(host)
    for latest in watch(wait, run):
        if not stream.isatty():
            live.print_above(change_lines(previous, latest))
        live.print_above(outputs.available_lines(latest.hosts))
        if stream.isatty():
            live.draw(screen(latest, _now_unix_ms(), output.terminal_columns(stream), output.terminal_lines(stream)))
        previous = latest
    return previous


def change_lines(previous: Maintenance, run: Maintenance) -> Iterator[str]:
    """Yields a line for each change between two states of a run."""
    pairs = zip(previous.hosts, run.hosts, strict=True)
    for old, host in sorted(pairs, key=lambda pair: pair[1].state == MaintenanceHost.STATE_RUNNING):
        old_steps = {(record.step, record.started_unix_ms) for record in old.steps}
        for record in host.steps:
            if (record.step, record.started_unix_ms) not in old_steps:
                yield f"{host.name}: {_step(record.step)}"
        if host.state == MaintenanceHost.STATE_RUNNING:
            if host.message and host.message != old.message:
                yield f"{host.name}: {_step(step_of(host))}: {host.message}"
        elif host.state == MaintenanceHost.STATE_DONE != old.state:
            yield f"{host.name}: done in {humanize.duration(_took_ms(host, 0))}; {progress_text(run, _now_unix_ms())}"
        elif host.state != old.state and host.message:
            yield f"{host.name}: {state_text(host)}: {host.message}"
    if run.state == Maintenance.STATE_RUNNING and run.message not in ("", previous.message):
        yield f"{run.meta.name} {run.message}"


def screen(run: Maintenance, now_unix_ms: int, columns: int, lines: int) -> list[str]:
    """Returns the table for a terminal. If not all hosts fit, running and failed ones come first."""
    hosts = list(run.hosts)
    rows_max = max(lines - 3, 1)
    if len(hosts) > rows_max:
        order = (MaintenanceHost.STATE_RUNNING, MaintenanceHost.STATE_FAILED, MaintenanceHost.STATE_WAITING)
        hosts = [host for state in order for host in hosts_in(run, state)][:rows_max]
    run_message = f"; {run.message}" if run.state == Maintenance.STATE_RUNNING and run.message else ""
    table = output.table(HEADINGS, [host_row(host, now_unix_ms) for host in hosts], columns)
    return [*table, f"{progress_text(run, now_unix_ms)}{run_message}"[:columns]]


def host_row(host: MaintenanceHost, now_unix_ms: int) -> list[str]:
    has_begun = bool(host.steps) and host.state != MaintenanceHost.STATE_WAITING
    step = _step(step_of(host)) if has_begun and host.state != MaintenanceHost.STATE_DONE else "-"
    duration = humanize.duration(_took_ms(host, now_unix_ms)) if has_begun else "-"
    return [host.name, state_text(host), step, duration, host.message]


def progress_text(run: Maintenance, now_unix_ms: int) -> str:
    """Formats progress, such as "1 of 3 hosts done, about 4m left", estimated from the finished hosts' mean time."""
    done_hosts = hosts_in(run, MaintenanceHost.STATE_DONE)
    text = f"{len(done_hosts)} of {humanize.plural(len(run.hosts), 'host')} done"
    running_hosts = hosts_in(run, MaintenanceHost.STATE_RUNNING)
    waiting_hosts = hosts_in(run, MaintenanceHost.STATE_WAITING)
    if not done_hosts or has_ended(run) or not (running_hosts or waiting_hosts):
        return text
    mean_ms = sum(_took_ms(host, now_unix_ms) for host in done_hosts) // len(done_hosts)
    if any(_took_ms(host, now_unix_ms) > 2 * mean_ms for host in running_hosts):  # an outlier makes an estimate useless
        return text
    remaining_ms = len(waiting_hosts) * (mean_ms + run.spec.pause_between_ms)
    remaining_ms += sum(max(mean_ms - _took_ms(host, now_unix_ms), 0) for host in running_hosts)
    return f"{text}, about {humanize.duration(max(remaining_ms // max(len(running_hosts), 1), 1000))} left"


def state_text(run_or_host: Maintenance | MaintenanceHost) -> str:
    return humanize.enum(type(run_or_host).State.DESCRIPTOR, run_or_host.state)


def _step(step: int) -> str:
    return humanize.enum(maintenance.MaintenanceStep.DESCRIPTOR, step)


def _took_ms(host: MaintenanceHost, now_unix_ms: int) -> int:
    """Returns how long the run has worked on the host."""
    return (host.ended_unix_ms or now_unix_ms) - host.steps[0].started_unix_ms


def _now_unix_ms() -> int:
    return time.time_ns() // 1_000_000
