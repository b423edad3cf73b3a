"""Defines `x-fairway.autoscale` and `x-fairway.disruption_budget`, which adjust and bound the number of tasks.

A `Field` maps a YAML key to a protobuf field and a value type (spec/table.py). `Part` reads a nested mapping. With
`restarts=False`, a change replaces no tasks. `at` is the key being checked, and collects its errors.
"""

from __future__ import annotations

import math
from typing import Any

from proto import objects_pb2 as objects
from spec import formatting
from spec.kinds import Custom, Duration, Integer, Scaled, text_of
from spec.placement import REPLICAS_MAX
from spec.problems import KeyPath
from spec.rollout import JOBS, METRIC, MILLION, share_millionths
from spec.table import Field, Part, Table
from spec.values import decimal

STABILISATION_MS_DEFAULT = 300_000
PERCENT_MAX = 1_000
CONNECTIONS_MAX = 1_000_000
DAY_MS = 86_400_000


def percent(text: str) -> int:
    """Parses "70%" or "70" as 70. Raises ValueError."""
    number = text.strip().removesuffix("%").strip()
    if not (number.isascii() and number.isdigit() and 0 < int(number[:6]) <= PERCENT_MAX):
        raise ValueError(f"{text!r} is not a share between 1% and {PERCENT_MAX}%")
    return int(number)


def thousandths(text: str) -> int:
    """Parses "0.5" as 500. Raises ValueError."""
    value = decimal(text)
    if value is None or not 1 <= value * 1000 <= 10**15:
        raise ValueError(f"{text!r} is not a number between 0.001 and 10^12")
    return int(value * 1000)


_METRIC = Table(
    *METRIC,
    Field(
        "target",
        "target_thousandths",
        Scaled(thousandths, lambda value: f"{value / 1000:g}", 10**15),
        "Value for each task",
    ),
)


class _Metric(Part):
    def check(self, value: Any, at: KeyPath) -> None:
        missing_keys = [
            key
            for key, setting in (("port", value.port), ("name", value.name), ("target", value.target_thousandths))
            if not setting
        ]
        if missing_keys:
            at.refuse(f"needs {' and '.join(missing_keys)}")
        super().check(value, at)


_PERCENT = Scaled(percent, lambda value: f"{value}%", PERCENT_MAX)
_AUTOSCALE = Table(
    Field("min", "replicas_min", Integer(1, REPLICAS_MAX), "Minimum number of tasks; 1 by default"),
    Field("max", "replicas_max", Integer(1, REPLICAS_MAX), "Tasks"),
    Field("cpu", "cpu_percent", _PERCENT, 'Target share of the reserved CPU, or else of the limit, such as "70%"'),
    Field(
        "memory", "memory_percent", _PERCENT, 'Target share of the reserved memory, or else of the limit, such as "80%"'
    ),
    Field(
        "connections",
        "connections",
        Integer(1, CONNECTIONS_MAX),
        "Target number of client connections (TCP) for each task",
    ),
    Field("metric", "metric", _Metric(_METRIC), "Target for a metric that each task serves in Prometheus format"),
    Field(
        "stabilisation",
        "stabilisation_ms",
        Duration(1, DAY_MS),
        "How long the load must stay lower before tasks are removed; 5m by default",
    ),
    Field(
        "up_stabilisation",
        "up_stabilisation_ms",
        Duration(0, DAY_MS),
        "How long the load must stay higher before tasks are added; 0s by default",
    ),
    hints={
        "requests": "nothing counts requests for tasks; use metric with a counter of theirs and per_second: true",
        "stabilization": "use stabilisation",
        "target": "use cpu, memory, connections or metric",
    },
)


def _set_default_minimum(scale: Any) -> None:
    scale.replicas_min = 1


class _Autoscale(Part):
    def check(self, value: Any, at: KeyPath) -> None:
        if not value.replicas_max:
            at.refuse("needs max, the maximum number of tasks")
        elif value.replicas_max < value.replicas_min:
            at["max"].refuse(f"is less than min, {value.replicas_min}")
        if not value.replicas_min:
            at["min"].refuse("must be at least 1")
        if not (value.cpu_percent or value.memory_percent or value.connections or value.HasField("metric")):
            at.refuse("needs a target: cpu, memory, connections or metric")
        super().check(value, at)

    def changes(self, label: str, old: Any, new: Any) -> list[str]:
        return [f"{label} {_format_autoscale(old)} -> {_format_autoscale(new)}"]


def _format_autoscale(scale: Any) -> str:
    if scale is None:
        return "by hand"
    parts = [
        f"cpu {scale.cpu_percent}%" if scale.cpu_percent else "",
        f"memory {scale.memory_percent}%" if scale.memory_percent else "",
        f"{scale.connections} connections" if scale.connections else "",
    ]
    if scale.HasField("metric"):
        metric = scale.metric
        labels = ",".join(f"{name}={value}" for name, value in sorted(metric.labels.items()))
        metric_text = metric.name + (f"{{{labels}}}" if labels else "") + (" a second" if metric.per_second else "")
        target = _format_number(metric.target_thousandths / 1000)
        parts.append(f"{metric_text} {target} (:{metric.port}{metric.path or '/metrics'})")
    windows = f"down after {formatting.duration_text(scale.stabilisation_ms or STABILISATION_MS_DEFAULT)}"
    if scale.up_stabilisation_ms:
        windows += f", up after {formatting.duration_text(scale.up_stabilisation_ms)}"
    return f"{scale.replicas_min} to {scale.replicas_max} by {', '.join(filter(None, parts))} ({windows})"


def _format_number(value: float) -> str:
    return str(int(value)) if math.isclose(value, int(value)) else f"{value:g}"


def _check_autoscale(context: Any, at: KeyPath) -> None:
    spec = context.spec
    resources = context.spec.resources
    scale = spec.autoscale
    if spec.kind != objects.SERVICE_KIND_REPLICATED:
        at.refuse("is for replicated services")
    if not spec.networks:
        at.refuse("needs a network, over which tasks are measured")
    if scale.cpu_percent and not (resources.cpu_reserved_millis or resources.cpu_limit_millis):
        at["cpu"].refuse("is a share of what deploy.resources reserves or limits: set cpus there")
    if scale.memory_percent and not (resources.memory_reserved_bytes or resources.memory_limit_bytes):
        at["memory"].refuse("is a share of what deploy.resources reserves or limits: set memory there")


def settle_replicas(spec: Any, is_given: bool, at: KeyPath) -> None:
    """Checks an autoscaled service's replica count against its bounds.

    If the file gives no count (`is_given` is false), sets it to 0, which makes the cluster keep the current one.
    """
    if not spec.HasField("autoscale") or spec.kind != objects.SERVICE_KIND_REPLICATED:
        return
    scale = spec.autoscale
    if not is_given:
        spec.replicas = 0
    elif not scale.replicas_min <= spec.replicas <= scale.replicas_max:
        bounds = f"{scale.replicas_min} to {scale.replicas_max}"
        at["x-fairway"]["autoscale"].refuse(f"allows {bounds} tasks, and replicas is {spec.replicas}")


_BOUNDS = {
    "max_unavailable": ("unavailable_max", "unavailable_max_millionths"),
    "min_available": ("available_min", "available_min_millionths"),
}


def _read_budget(value: Any, spec: Any, at: KeyPath) -> None:
    """Reads either `max_unavailable` or `min_available`, as a number of tasks or a percentage."""
    if not isinstance(value, dict) or len(value) != 1 or not value.keys() <= _BOUNDS.keys():
        at.refuse("needs either max_unavailable or min_available")
        return
    for key, bound in value.items():
        text = text_of(bound).strip()
        try:
            if text.endswith("%"):
                setattr(spec.disruption_budget, _BOUNDS[key][1], share_millionths(text))
            else:
                setattr(spec.disruption_budget, _BOUNDS[key][0], Integer(0, REPLICAS_MAX).parse(text))
        except ValueError as error:
            at[key].refuse(str(error))


def _check_budget(value: Any, at: KeyPath) -> None:
    if value.WhichOneof("bound") is None:
        at.refuse("needs either max_unavailable or min_available")
    elif max(value.unavailable_max_millionths, value.available_min_millionths) > MILLION:
        at.refuse("is more than 100%")


def format_budget(budget: Any) -> str:
    """Formats a disruption budget, such as "max_unavailable 25%"."""
    for key, (count, share) in _BOUNDS.items():
        if budget.WhichOneof("bound") == count:
            return f"{key} {getattr(budget, count)}"
        if budget.WhichOneof("bound") == share:
            return f"{key} {formatting.share_text(getattr(budget, share))}"
    return "none"


def _budget_not_for_jobs(context: Any, at: KeyPath) -> None:
    if context.spec.kind in JOBS:
        at.refuse("cannot be used for jobs")


SCALING = (
    Field(
        "x-fairway.autoscale",
        "autoscale",
        _Autoscale(_AUTOSCALE, prepare=_set_default_minimum),
        "[Adjust the number of tasks](probes-and-scaling.md#autoscaling) to their load",
        label="scaling",
        restarts=False,
        rule=_check_autoscale,
    ),
    Field(
        "x-fairway.disruption_budget",
        "disruption_budget",
        Custom(
            _read_budget,
            _check_budget,
            format_budget,
            {
                "type": "object",
                "properties": {key: {"type": ["integer", "string"]} for key in _BOUNDS},
                "additionalProperties": False,
            },
        ),
        "[Maximum tasks](scheduling.md#disruption-budgets) that drains and rebalancing may stop at once",
        restarts=False,
        rule=_budget_not_for_jobs,
    ),
)
