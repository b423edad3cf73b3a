"""Defines `x-fairway.metrics`, the endpoint at which a service's tasks serve their own metrics.

A `Field` maps a YAML key to a protobuf field and a value type (spec/table.py). `Part` reads a nested mapping. With
`restarts=False`, a change replaces no tasks. `at` is the key being checked, and collects its errors.
"""

from __future__ import annotations

from typing import Any

from proto.rules.scraping import query_parameters
from spec.kinds import Flag
from spec.problems import KeyPath
from spec.rollout import METRIC
from spec.table import Field, Part, Table


class _Metrics(Part):
    def check(self, value: Any, at: KeyPath) -> None:
        if not value.port:
            at.refuse("needs port")
        if dropped := query_parameters(value.path)[1]:
            at["path"].warn(
                f"service discovery cannot pass on {', '.join(map(repr, dropped))} in full: a parameter has one value, "
                "and a name of letters, digits and '_'. Set it under `params` in Prometheus' scrape configuration"
            )
        super().check(value, at)


def _check_reachable(context: Any, at: KeyPath) -> None:
    if not context.spec.networks and not context.spec.container.host_network:
        at.refuse("needs a network, over which Prometheus reaches the tasks")


METRICS = Field(
    "x-fairway.metrics",
    "metrics",
    _Metrics(Table(*METRIC[:2], Field("tls", "tls", Flag(), "The port serves HTTPS"))),
    "List the tasks in [service discovery](metrics.md#metrics-of-your-services) for Prometheus",
    restarts=False,
    rule=_check_reachable,
)
