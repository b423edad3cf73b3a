"""Formats what a maintenance run would do to each host.

A maintenance run works through hosts to update or reboot them. A forecast is the result of its dry run for one host.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence

from cli.printing import humanize, output
from proto.maintenance_pb2 import ON_BLOCKED_SKIP, HostForecast, MaintenanceSpec
from spec.maintenance.runs import drains_only_for_reboot, may_reboot


def forecast_lines(
    hosts: Sequence[HostForecast], spec: MaintenanceSpec, changes: Mapping[str, str] | None = None
) -> Iterator[str]:
    """Yields the lines of a forecast. `changes` describes what an upgrade does to each host, by its name."""
    if hosts and _may_skip_drain(spec):
        yield "Tasks keep running unless their host needs a reboot. If it does:"
    for host in hosts:
        change = f"{changes[host.name]}; " if changes else ""
        if spec.no_drain and not may_reboot(spec):
            yield f"{host.name}: {change}its tasks would keep running"
        else:
            yield f"{host.name}: {change}{humanize.plural(host.moved_count, 'task')} would move without interruption"
        yield from (f"  {text}" for text in _warnings_of(host))
    if blocked_hosts := [host.name for host in hosts if host.obstacles]:
        if spec.on_blocked == ON_BLOCKED_SKIP:
            yield f"The run would skip {', '.join(blocked_hosts)}."
        else:
            yield f"The run would pause {'at' if drains_only_for_reboot(spec) else 'before'} {blocked_hosts[0]}."


def dry_run_ending(hosts: Sequence[HostForecast]) -> str:
    return "Nothing was changed." if hosts else "No host needs it."


def warn_of_forecast(hosts: Iterable[HostForecast], spec: MaintenanceSpec) -> None:
    condition = ", if it needs a reboot" if _may_skip_drain(spec) else ""
    for host in hosts:
        for text in _warnings_of(host):
            output.warn(f"{host.name}{condition}: {text}")


def _warnings_of(host: HostForecast) -> list[str]:
    return [*host.interruptions, *(f"blocked: {obstacle}" for obstacle in host.obstacles)]


def _may_skip_drain(spec: MaintenanceSpec) -> bool:
    return drains_only_for_reboot(spec) and not spec.reboot
