"""Helps to handle environment variables without revealing their values. Pure.

Variables are stored sealed (encrypted), bound to the app that owns them. A *holder* is a part of a spec that has
variables of its own.
"""

from __future__ import annotations

from copy import deepcopy
from typing import Any

from daemon.node.identity.variable_sealing import holders_in
from daemon.state.tenants import app_of, tenant_of
from proto import objects_pb2 as objects


def owner_of_variables(stored: Any) -> str:
    return f"{tenant_of(stored)}/{app_of(stored)}"


def without_variables(spec: objects.ServiceSpec) -> objects.ServiceSpec:
    stripped_spec = deepcopy(spec)
    for holder in holders_in(stripped_spec):
        holder.ClearField("environment")
        holder.ClearField("sealed_environment")
    return stripped_spec


def variable_changes(before: objects.ServiceSpec, after: objects.ServiceSpec) -> list[str]:
    """Describes the changes to the variables of two unsealed specs, by name only."""
    old_env = _values_by_name(before)
    new_env = _values_by_name(after)
    return [
        f"environment {name} {'added' if name not in old_env else 'removed' if name not in new_env else 'changed'}"
        for name in sorted(old_env.keys() | new_env.keys())
        if old_env.get(name) != new_env.get(name)
    ]


def _values_by_name(spec: objects.ServiceSpec) -> dict[str, list[str]]:
    values: dict[str, list[str]] = {}
    for holder in holders_in(spec.container):
        for name, value in holder.environment.items():
            values.setdefault(name, []).append(value)
    return values
