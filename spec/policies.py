"""Defines standalone network policy files, for `fairway network policy apply`.

A `Field` maps a YAML key to a protobuf field and a value type (spec/table.py). `at` is the key being checked, and
collects its errors.
"""

from __future__ import annotations

from typing import Any

from spec.balance import LABELS_MAX, NAME, RULES, SELECTOR, check_directions
from spec.kinds import Custom, Pairs, Text, entries
from spec.problems import KeyPath
from spec.table import Field, Table


def _read_selects(value: Any, policy: Any, at: KeyPath) -> None:
    selector = entries(value, at)
    for key in selector.keys() - {"service", "app", "labels"}:
        hint = " (a policy selects services of its own tenant; set tenant of the policy)" if key == "tenant" else ""
        at[key].refuse(f"is not supported by Fairway{hint}")
    policy.selects.SetInParent()
    SELECTOR.fill(selector, policy.selects, "", at)


def _check_selects(value: Any, at: KeyPath) -> None:
    if len(value.labels) > LABELS_MAX:
        at["labels"].refuse(f"has {len(value.labels)} labels; the limit is {LABELS_MAX}")


POLICY = Table(
    Field("name", "meta.name", NAME, "Unique in the tenant"),
    Field("tenant", "meta.tenant", Text(), "Whose tasks it selects; `default` by default", needs_value=True),
    Field("labels", "meta.labels", Pairs(), "Of the policy"),
    Field(
        "selects",
        "selects",
        Custom(_read_selects, _check_selects, schema={"type": "object"}),
        "`{}`: every service of the tenant",
        needs_value=True,
    ),
    *RULES,
)


def check_policy(policy: Any, at: KeyPath) -> None:
    """Runs all checks of a policy that need no cluster state."""
    if not policy.meta.name:
        at.refuse("needs name")
    if policy.selects.tenant not in ("", policy.meta.tenant):
        at["selects"].refuse(f"can only select services of its own tenant, not of {policy.selects.tenant}")
    check_directions(policy, at)
    POLICY.check(policy, at)
