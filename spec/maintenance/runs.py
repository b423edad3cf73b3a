"""Defines and validates the options of maintenance runs and schedules (`fairway maintenance`).

A "run" takes hosts through maintenance a few at a time: it drains each, runs an action there (updates, a command, a
script or an upgrade of Fairway) and may reboot it. A schedule starts runs in recurring time windows.

A `Field` maps a command-line option to a protobuf field and a value type (spec/table.py).
"""

from __future__ import annotations

import re
from dataclasses import replace

from proto import maintenance_pb2 as maintenance
from proto.maintenance_pb2 import Maintenance, MaintenanceHost, MaintenanceSchedule, MaintenanceSpec
from proto.rules.cron import parse_zone
from proto.rules.levels import PATCHING_LEVEL
from spec.formatting import bytes_text
from spec.forms import Form
from spec.kinds import Choice, Duration, Flag, Integer, Text, TextList, rule_from_parser
from spec.maintenance.windows import parse_blackout, parse_window
from spec.problems import Diagnostics, KeyPath
from spec.table import Field, Table

HOSTS_MAX = 2_000  # per run
SEARCHES_MAX = 100  # patterns and labels in --hosts, each of which is tried on every host
SEARCH_CHARACTERS_MAX = 8_192  # total length of those patterns and labels
SCRIPT_BYTES_MAX = 128 << 10
DEADLINE_MS = 3_600_000
_WEEK_MS = 7 * 86_400_000
_TERM = r"\s*[^\s,=!]+\s*((==?|!=)[^,=]+)?"

RUN = Table(
    Field(
        "hosts",
        "hosts",
        TextList(Text(f"{_TERM}(,{_TERM})*", "web-1,web-2 or zone=a", what="a list of hosts"), count_max=HOSTS_MAX),
        "names, patterns such as 'web-*', or labels such as zone=a and zone!=b (default: all hosts)",
        "HOST",
    ),
    Field(
        "only-if",
        "only_if",
        Choice(
            {
                "reboot-needed": maintenance.ONLY_IF_REBOOT_NEEDED,
                "security-updates": maintenance.ONLY_IF_SECURITY_UPDATES,
            }
        ),
        "only hosts that report reboot-needed, or security-updates",
        "CONDITION",
    ),
    Field(
        "patch",
        "patch",
        Flag(),
        "install all updates while tasks keep running; drain and reboot a host only for a kernel, or if a package asks",
    ),
    Field("command", "command", Text(), "shell command to run as root on each host"),
    Field("script", "script_name", Text(), "script to run as root on each host; stored encrypted", "FILE"),
    Field("reboot", "reboot", Flag(), "reboot each host, after the patch, command or script"),
    Field(
        "reboot-if-needed",
        "reboot_if_needed",
        Flag(),
        "reboot only hosts that need it, which includes those whose programs use replaced libraries",
    ),
    Field("check", "check", Text(), "shell command that must succeed before a host gets tasks again", "COMMAND"),
    Field("no-drain", "no_drain", Flag(), "leave tasks running during the command or script; drain only for a reboot"),
    Field(
        "allow-downtime",
        "allow_downtime",
        Flag(),
        "stop tasks that fit on no other host, and reboot the only voter; disruption budgets still apply",
    ),
    Field("max-unavailable", "unavailable_max", Integer(1, 100), "hosts at the same time (default 1)", "N"),
    Field(
        "canary",
        "canary",
        Integer(0, HOSTS_MAX),
        "until this many hosts have succeeded, take one at a time and pause if the action or a check fails (default 1)",
        "N",
    ),
    Field("pause-between", "pause_between_ms", Duration(0, _WEEK_MS), "wait this long after each host", "DURATION"),
    Field(
        "on-blocked",
        "on_blocked",
        Choice({"pause": maintenance.ON_BLOCKED_PAUSE, "skip": maintenance.ON_BLOCKED_SKIP}),
        "pause the run (default) or skip the host when a step fails or is refused",
        "pause|skip",
    ),
    Field("deadline", "deadline_ms", Duration(1_000, _WEEK_MS), "time limit for each host (default 1h)", "DURATION"),
)
UPGRADE = Table(*(field for field in RUN.fields if field.key in ("hosts", "check", "max-unavailable", "pause-between")))

CALENDAR = Table(
    Field(
        "window",
        "windows",
        TextList(Text(rule=rule_from_parser(parse_window), characters_max=200), count_max=32),
        "when hosts may start, such as 'second Tuesday 02:00-05:00' or 'Mon-Fri 22:00-01:00'",
    ),
    Field(
        "time-zone", "time_zone", Text(rule=rule_from_parser(parse_zone)), "such as Europe/Berlin (default UTC)", "ZONE"
    ),
    Field(
        "blackout",
        "blackouts",
        TextList(Text(rule=rule_from_parser(parse_blackout), characters_max=200)),
        "no maintenance on this date or range, such as 2027-12-20..2028-01-03",
        "DATES",
    ),
    Field(
        "on-missed",
        "on_missed",
        Choice({"skip": maintenance.ON_MISSED_SKIP, "run": maintenance.ON_MISSED_RUN}),
        "skip a window during which the cluster was down (default), or run as soon as it is back",
        "skip|run",
    ),
)
SCHEDULE = Form(
    *CALENDAR.fields, *(replace(field, target=f"spec.{field.target}") for field in RUN.fields), needs=("window",)
)


def run_problems(spec: MaintenanceSpec, script: bytes) -> list[str]:
    """Returns the errors in a run's options. Both the client and the daemon check them."""
    findings = Diagnostics()
    RUN.check(spec, KeyPath(findings))
    return [*map(str, findings.problems), *_conflicts(spec, script)]


def schedule_problems(schedule: MaintenanceSchedule) -> list[str]:
    """Returns the errors in a schedule. Its `sealed_script`, which is stored encrypted, must still be plaintext."""
    if schedule.spec.HasField("package"):
        return ["a schedule cannot upgrade Fairway"]
    return [*map(str, SCHEDULE.problems(schedule)), *_conflicts(schedule.spec, schedule.sealed_script)]


def _conflicts(spec: MaintenanceSpec, script: bytes) -> list[str]:
    terms = ",".join(spec.hosts).split(",", HOSTS_MAX + SEARCHES_MAX)
    patterns = [term for term in terms if re.search(r"[=*?\[]", term)]
    rules = (
        (not action_text(spec) and not may_reboot(spec), "say what to do: --patch, --reboot, --command or --script"),
        (spec.command and spec.script_name, "use either --command or --script"),
        (spec.HasField("package") and (spec.command or spec.script_name), "an upgrade runs no --command or --script"),
        (
            spec.patch and (spec.command or spec.script_name or spec.HasField("package")),
            "--patch runs no --command, --script or upgrade",
        ),
        (spec.reboot and spec.reboot_if_needed, "use either --reboot or --reboot-if-needed"),
        (
            spec.no_drain and may_reboot(spec) and not (spec.command or spec.script_name),
            "a reboot stops the tasks of a host, and nothing else drains it: leave out --no-drain",
        ),
        (spec.script_name and not script.strip(), "the script is empty"),
        (script and not spec.script_name, "the script has no name"),
        (len(script) > SCRIPT_BYTES_MAX, f"the script is larger than {bytes_text(SCRIPT_BYTES_MAX)}"),
        (b"\0" in script, "the script is not text"),
        (not all(spec.hosts), "--hosts is empty; leave it out for all hosts"),
        (len(terms) - len(patterns) > HOSTS_MAX, f"--hosts takes at most {HOSTS_MAX} names"),
        (
            len(patterns) > SEARCHES_MAX or sum(map(len, patterns)) > SEARCH_CHARACTERS_MAX,
            f"--hosts takes at most {SEARCHES_MAX} patterns and labels, with {SEARCH_CHARACTERS_MAX} characters in all",
        ),
    )
    return [message for is_violated, message in rules if is_violated]


def may_reboot(spec: MaintenanceSpec) -> bool:
    return spec.reboot or spec.reboot_if_needed or spec.patch


def drains_only_for_reboot(spec: MaintenanceSpec) -> bool:
    """Returns whether the action runs first, with the host's tasks in place, and a drain may follow."""
    return spec.patch or (spec.no_drain and may_reboot(spec))


def needed_levels(spec: MaintenanceSpec) -> list[tuple[int, str]]:
    """Returns the feature levels (versions of the cluster's data) that the options need.

    Each comes with the name of its feature in the plural.
    """
    feature = "runs with --patch" if spec.patch else "runs with --no-drain and a reboot"
    return [(PATCHING_LEVEL, feature)] if drains_only_for_reboot(spec) else []


def action_text(spec: MaintenanceSpec) -> str:
    """Describes what runs on each host before any reboot. Returns "" if nothing does."""
    if spec.HasField("package"):
        return f"upgrade to {spec.package.name}"
    if spec.patch:
        return "install updates"
    return spec.command or (f"script {spec.script_name}" if spec.script_name else "")


def work_text(spec: MaintenanceSpec) -> str:
    """Describes the whole run, such as "install updates, then reboot if needed"."""
    reboot = "reboot" if spec.reboot else "reboot if needed" if may_reboot(spec) else ""
    return ", then ".join(filter(None, (action_text(spec), reboot)))


def has_ended(run: Maintenance) -> bool:
    return run.state in (Maintenance.STATE_DONE, Maintenance.STATE_ABORTED)


def hosts_in(run: Maintenance, *states: MaintenanceHost.State.ValueType) -> list[MaintenanceHost]:
    return [host for host in run.hosts if host.state in states]


def step_of(host: MaintenanceHost) -> maintenance.MaintenanceStep.ValueType:
    """Returns the host's current or final step."""
    return host.steps[-1].step if host.steps else maintenance.MAINTENANCE_STEP_UNSPECIFIED


def step_text(step: maintenance.MaintenanceStep.ValueType) -> str:
    """Returns a step's display name, such as "hand-over"."""
    return maintenance.MaintenanceStep.Name(step).removeprefix("MAINTENANCE_STEP_").lower().replace("_", "-")
