"""Declares the default alerts and `x-fairway.alerts`, with which a service adds its own."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from proto.alerts_pb2 import ALERT_SEVERITY_CRITICAL, ALERT_SEVERITY_WARNING, AlertRule, AlertSettings
from proto.rules.log_pattern import LogPattern
from spec import formatting, values
from spec.kinds import Choice, Custom, Duration, Integer, Scaled, Text, TextList, one_of, rule_from_parser, text_of
from spec.problems import KeyPath
from spec.table import Field, Part, Parts, Table


@dataclass(frozen=True)
class AlertKind:
    """Declares a kind of problem, and when its alert fires and ends."""

    fire_s: float  # how long the problem must last before the alert fires
    resolve_s: float = 60  # how long it must be gone before the alert resolves
    outage_s: float = 0  # replaces `fire_s` while the problem makes a route or published port fail
    harms: bool = True  # false for an early warning, whose subject still works
    reported: bool = False  # a host reports it, so only that host knows when it is over
    ignorable: bool = False  # a service may turn it off
    why_no_alert: str = ""  # if set, commands and the web page show the problem, and it never becomes an alert


PROBLEM_KINDS: dict[str, AlertKind] = {}
DEFAULT_ALERTS: dict[str, AlertKind] = {}  # the entries of PROBLEM_KINDS that become alerts


def _declare(name: str, fire_s: float, resolve_s: float, **options: Any) -> str:
    PROBLEM_KINDS[name] = DEFAULT_ALERTS[name] = AlertKind(fire_s, resolve_s, **options)
    return name


def _declare_without_alert(name: str, reason: str) -> str:
    PROBLEM_KINDS[name] = AlertKind(0, harms=False, why_no_alert=reason)
    return name


HOST_DOWN = _declare("host-down", 30, 15)
HOST_UNHEALTHY = _declare("host-unhealthy", 120, 60, reported=True)
MAJORITY_AT_RISK = _declare("majority-at-risk", 120, 15)
DISK_FILLING = _declare("disk-filling", 120, 60, harms=False, reported=True)
BACKUP_OVERDUE = _declare("backup-overdue", 300, 120, harms=False, reported=True)
CERTIFICATE_EXPIRING = _declare("certificate-expiring", 600, 120, harms=False, reported=True)
MAINTENANCE_STUCK = _declare("maintenance-stuck", 60, 30)
VOLUME_FILLING = _declare("volume-filling", 120, 60, harms=False, reported=True)
VOLUME_FAILING = _declare("volume-failing", 120, 60)
COPY_LAGGING = _declare("copy-lagging", 300, 60, harms=False)
BELOW_REPLICAS = _declare("below-replicas", 120, 30, outage_s=30, ignorable=True)
RESTART_LOOP = _declare("restart-loop", 30, 30, ignorable=True)
OOM_KILL = _declare("oom-kill", 0, 60, harms=False, reported=True, ignorable=True)
JOB_FAILED = _declare("job-failed", 0, 0, ignorable=True)
ROUTE_FAILING = _declare("route-failing", 120, 60, reported=True, ignorable=True)
ROLLOUT_STUCK = _declare("rollout-stuck", 60, 30, ignorable=True)
_RESERVED = frozenset(DEFAULT_ALERTS)  # user rules may reuse the names declared below, but not those above
BACKUP_FAILED = _declare("backup-failed", 0, 0, harms=False)
BACKUP_AHEAD = _declare("backup-ahead", 0, 0, harms=False)  # the target has a newer backup than the cluster knows
BACKUP_SHRUNK = _declare("backup-shrunk", 0, 0, harms=False)
BACKUP_UNVERIFIED = _declare("backup-unverified", 0, 0, harms=False)
REGION_SILENT = _declare("region-silent", 30, 15)
ADDRESS_FAILING = _declare("address-failing", 60, 30)  # an address of the cluster or a service, such as a floating one
PLANNER_FAILING = _declare("planner-failing", 30, 30)
IMAGE_OUTDATED = _declare("image-outdated", 0, 0, harms=False)
DISK_OVERUSE = _declare("disk-overuse", 0, 0)
DISK_WAS_FULL = _declare("disk-was-full", 0, 60, harms=False, reported=True)
PATH_FAILING = _declare("path-failing", 60, 30)  # the network path between two hosts
DNS_FAILING = _declare("dns-failing", 120, 60, reported=True)
TOKEN_EXPIRING = _declare("token-expiring", 0, 0, harms=False)
JOB_OVERDUE = _declare("job-overdue", 30, 15, ignorable=True)
ROLLED_BACK = _declare("rolled-back", 0, 0, harms=False, ignorable=True)
TASKS_UNREACHABLE = _declare("tasks-unreachable", 120, 30, outage_s=20, ignorable=True)
TASKS_UNHEALTHY = _declare("tasks-unhealthy", 120, 30, ignorable=True)
PORT_FAILING = _declare("port-failing", 60, 60, outage_s=20, reported=True, ignorable=True)
VOLUME_READ_ONLY = _declare("volume-read-only", 60, 60, reported=True)
LIMIT_REACHED = _declare("limit-reached", 120, 60, harms=False, reported=True, ignorable=True)
AUTOSCALE_FAILING = _declare("autoscale-failing", 300, 60, harms=False, ignorable=True)
LOGS_UNSENT = _declare("logs-unsent", 120, 60, harms=False, reported=True, ignorable=True)
LOGS_LOST = _declare("logs-lost", 0, 60, harms=False, reported=True, ignorable=True)
SPANS_LOST = _declare("spans-lost", 300, 60, harms=False, reported=True, ignorable=True)
WRONG_PROTOCOL = _declare("wrong-protocol", 120, 60, reported=True, ignorable=True)
NO_PRIMARY = _declare("no-primary", 45, 15, ignorable=True)
SEVERAL_PRIMARIES = _declare("several-primaries", 15, 15, ignorable=True)
LEADER_OVERLOADED = _declare("leader-overloaded", 30, 30)
UPDATES_PENDING = _declare("updates-pending", 60, 60, harms=False)

HOST_SILENT = _declare_without_alert("host-silent", "its tasks keep running, and it is soon either ready or down")
HOST_BUSY = _declare_without_alert("host-busy", "a batch host may be busy on purpose; any harm raises its own alert")
TASKS_SLOW = _declare_without_alert("tasks-slow", "the requests still succeed; failures raise their own alert")
CHAOS_RUNNING = _declare_without_alert("chaos-running", "an operator has started it, and any harm raises its own alert")
VOLUME_NOTICE = _declare_without_alert(
    "volume-notice", "it follows from the setup or from a past event; any harm raises an alert of its own"
)
RECEIVER_FAILING = _declare_without_alert(
    "receiver-failing", "the alert might go to the receiver that fails; heartbeats stop while one takes no alerts"
)

IGNORABLE = [name for name, kind in DEFAULT_ALERTS.items() if kind.ignorable]

NAME = r"[a-z0-9]([a-z0-9_-]*[a-z0-9])?"
NAME_CHARACTERS_MAX = 63
RULES_MAX = 20  # per service
SYMPTOMS_MAX = 200  # the most problems that one host reports
THRESHOLD_MS_DEFAULT = WITHIN_MS_DEFAULT = 300_000
HOUR_MS = 3_600_000
CPU_PERCENT_MAX = 100_000
COUNT_MAX = 10_000
_OUTDATED = ("digest", "minor", "major")


def kind_of_rule(rule: AlertRule) -> AlertKind:
    default_ms = 0 if rule.log_pattern else THRESHOLD_MS_DEFAULT
    return AlertKind((rule.for_ms if rule.HasField("for_ms") else default_ms) / 1000, harms=False, reported=True)


def _parse_percent(text: str) -> int:
    number = text.removesuffix("%").strip()
    if not (text.endswith("%") and number.isascii() and number.isdigit() and int(number[:9])):
        raise ValueError(f'{text!r} is not a whole percentage above 0; write it like "80%"')
    return int(number[:9])


def _read_memory(value: Any, rule: Any, at: KeyPath) -> None:
    text = text_of(value).strip()
    if text.endswith("%"):
        rule.memory_percent = _parse_percent(text)
    elif text.isdigit() or not (size_bytes := values.size_bytes(text)):
        at.refuse(f'{text!r} is neither a share of the limit, like "90%", nor a size, like "512m"')
    else:
        rule.memory_bytes = size_bytes


def _format_rule(rule: AlertRule) -> str:
    if rule.log_pattern:
        within = formatting.duration_text(rule.within_ms or WITHIN_MS_DEFAULT)
        condition = f"log {rule.log_pattern!r}, {rule.count or 1} within {within}"
    elif rule.cpu_percent:
        condition = f"cpu {rule.cpu_percent}%"
    else:
        condition = (
            f"memory {f'{rule.memory_percent}%' if rule.memory_percent else formatting.bytes_text(rule.memory_bytes)}"
        )
    duration_suffix = (
        f" for {formatting.duration_text(int(fire_s * 1000))}" if (fire_s := kind_of_rule(rule).fire_s) else ""
    )
    return f"{rule.name} ({condition}{duration_suffix}{', critical' if rule.severity else ''})"


_RULE = Table(
    Field(
        "name",
        "name",
        Text(NAME, "high-memory", what="a name", characters_max=NAME_CHARACTERS_MAX),
        "Name of the alert",
    ),
    Field(
        "cpu",
        "cpu_percent",
        Scaled(_parse_percent, lambda value: f"{value}%", CPU_PERCENT_MAX),
        'Share of the CPU limit, or else of one core, such as "80%"',
    ),
    Field("memory", "", Custom(_read_memory), 'Share of the memory limit, such as "90%", or a size, such as "512m"'),
    Field(
        "log", "log_pattern", Text(rule=rule_from_parser(LogPattern), characters_max=1024), "Regular expression (RE2)"
    ),
    Field("count", "count", Integer(1, COUNT_MAX), "Matching lines of a service on one host; 1 by default"),
    Field("within", "within_ms", Duration(10_000, HOUR_MS), "How long a matching line counts; 5m by default"),
    Field("for", "for_ms", Duration(0, 24 * HOUR_MS), "How long it must last; 5m by default, 0s for `log`"),
    Field(
        "severity",
        "severity",
        Choice({"warning": ALERT_SEVERITY_WARNING, "critical": ALERT_SEVERITY_CRITICAL}),
        "`warning` (the default) or `critical`",
    ),
    hints={"expr": "there is no PromQL; use cpu, memory or log", "pattern": "use log", "duration": "use for"},
)


def _check_rules(context: Any, at: KeyPath) -> None:
    resources = context.spec.resources
    names = {IMAGE_OUTDATED} if context.spec.alerts.outdated_image else set()
    for index, rule in enumerate(context.spec.alerts.rules):
        rule_at = at["rules"][index]
        if not rule.name:
            rule_at.refuse("needs a name")
        elif rule.name in names or rule.name in _RESERVED:
            rule_at["name"].refuse(f"{rule.name!r} is the name of another alert")
        names.add(rule.name)
        if sum(map(bool, (rule.cpu_percent, rule.memory_percent, rule.memory_bytes, rule.log_pattern))) != 1:
            rule_at.refuse("needs exactly one of cpu, memory and log")
        if (rule.count or rule.within_ms) and not rule.log_pattern:
            rule_at.refuse("has count or within, which have no effect without log")
        if rule.memory_percent and not resources.memory_limit_bytes:
            rule_at["memory"].refuse("is a share of the limit: set deploy.resources.limits.memory, or give a size")
        elif rule.memory_percent > 100 or 0 < resources.memory_limit_bytes < rule.memory_bytes:
            rule_at["memory"].refuse("is more than the memory limit, so it is never reached")
        if rule.cpu_percent > 100 and resources.cpu_limit_millis:
            rule_at["cpu"].refuse("is more than the CPU limit, so it is never reached")
    for index, name in enumerate(context.spec.alerts.ignored):
        if name not in IGNORABLE:
            at["ignore"][index].refuse(f"{name!r} is not {one_of(IGNORABLE)}")


ALERTS = Field(
    "x-fairway.alerts",
    "alerts",
    Part(
        Table(
            Field(
                "rules",
                "rules",
                Parts(_RULE, count_max=RULES_MAX, shown=_format_rule, what="rules"),
                "Thresholds and log patterns",
            ),
            Field("ignore", "ignored", TextList(), "Default alerts that this service does not get"),
            Field(
                "outdated_image",
                "outdated_image",
                Choice({word: AlertSettings.Outdated.Value(f"OUTDATED_{word.upper()}") for word in _OUTDATED}),
                "Alert if the tag has a new `digest`; also if there is a newer `minor` version, or a newer `major` one",
            ),
        )
    ),
    "[Alerts](alerts.md#your-own-rules) of the service",
    restarts=False,
    rule=_check_rules,
)
