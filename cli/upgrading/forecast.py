"""Formats what an upgrade would do, and the versions of hosts.

A forecast is the result of a dry run for one host. `plan.continued` is an unfinished upgrade that would be resumed, and
`plan.left_out()` returns the hosts that the upgrade would not change.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from cli.printing import output
from cli.printing.forecasts import dry_run_ending, forecast_lines
from cli.upgrading.plan import UpgradePlan
from proto.maintenance_pb2 import HostForecast, MaintenanceSpec, StartMaintenanceReply
from proto.objects_pb2 import Node
from spec.formatting import names_text
from spec.maintenance.upgrades import Change


def versions_text(nodes: Iterable[Node]) -> str:
    """Groups hosts by version, as in "0.18.0 on host-3; 0.19.0 on host-1 and host-2"."""
    names: dict[str, list[str]] = {}
    for node in nodes:
        names.setdefault(node.description.fairway_version or "an unknown version", []).append(node.meta.name)
    return "; ".join(f"{version} on {names_text(sorted(names[version]), 'hosts')}" for version in sorted(names))


def print_forecast(plan: UpgradePlan, spec: MaintenanceSpec, hosts: Sequence[HostForecast], *, as_json: bool) -> None:
    """Prints the result of a dry run. `hosts` has the forecasts for the hosts that the plan changes."""
    versions = {node.meta.name: node.description.fairway_version for node in plan.nodes}
    if as_json:
        result = output.plain(StartMaintenanceReply(hosts=hosts))
        for entry in result["hosts"]:
            entry["fairway_version"] = versions[entry["name"]]
        result["fairway_version"] = spec.package.version
        result["left_out"] = [node.meta.name for node in plan.left_out()]
        result["continues"] = plan.continued.meta.name if plan.continued is not None else ""
        output.print_json(result)
        return
    target_version = spec.package.version or spec.package.name
    changes = {host.name: _change_text(plan.changes[host.name], versions[host.name], target_version) for host in hosts}
    for line in forecast_lines(hosts, spec, changes):
        print(line)
    for node in plan.left_out():
        print(f"{node.meta.name}: left out, since it already has {node.description.fairway_version}")
    if plan.continued is not None:
        print(f"This would continue {plan.continued.meta.name}.")
    print(dry_run_ending(hosts))


def _change_text(change: Change, old: str, new: str) -> str:
    if change is Change.FINISH:
        return f"would finish its upgrade to {new}"
    verb = "downgraded" if change is Change.DOWNGRADE else "upgraded"
    return f"would be {verb} from {old or 'an unknown version'} to {'another build of ' if old == new else ''}{new}"
