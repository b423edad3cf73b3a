"""Defines the fields for multi-zone services: `x-fairway.on_disconnect` and `x-fairway.replicas_per_zone`.

A `Field` maps a YAML key to a protobuf field and a value type (spec/table.py). With `restarts=False`, a change replaces
no tasks. `at` is the key being checked, and collects its errors.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from proto import objects_pb2 as objects
from proto.zones_pb2 import ON_DISCONNECT_KEEP, ON_DISCONNECT_REPLACE
from spec.kinds import Choice, Custom, Integer, entries
from spec.placement import GLOBAL_KINDS, REPLICAS_MAX
from spec.problems import KeyPath
from spec.rollout import JOBS
from spec.table import Field

ZONES_MAX = 1_000
ZONE_CHARACTERS_MAX = 255
_COUNT = Integer(0, REPLICAS_MAX)


def stays_on_disconnect(spec: objects.ServiceSpec) -> bool:
    """Returns whether the service's tasks stay on a disconnected host."""
    return spec.on_disconnect == ON_DISCONNECT_KEEP


def _namespace_owner(spec: objects.ServiceSpec) -> str:
    """Returns the service whose namespaces this one joins, or ""."""
    container = spec.container
    return container.sharing.processes or container.sharing.ipc or container.network_of


def _check_on_disconnect(context: Any, at: KeyPath) -> None:
    """Validates `on_disconnect: keep`.

    Volumes that can fail over are not allowed either. The leader checks that, since only it knows other apps' volumes.
    """
    spec = context.spec
    if not stays_on_disconnect(spec):
        return
    if spec.kind in JOBS:
        at.refuse("cannot be keep for a job: only the leader counts its runs")
    if spec.floating_addresses:
        at.refuse("cannot be keep with a floating address, which a host that is cut off has to give up")
    if _namespace_owner(spec) or any(
        _namespace_owner(other) == context.name for other in context.app.services.values()
    ):
        at.refuse("cannot be keep for services that share a network, processes or IPC: the leader restarts those")


def _fill_counts(value: Any, zones: Any, at: KeyPath) -> None:
    counts = entries(value, at)
    if not counts:
        at.refuse("names no zone; write it like {home: 1, cloud: 2}")
    for zone, count in counts.items():
        try:
            zones.counts[zone] = _COUNT.parse(count)
        except ValueError as error:
            at[zone].refuse(str(error))


def _check_counts(context: Any, at: KeyPath) -> None:
    spec = context.spec
    counts = context.spec.zones.counts
    if len(counts) > ZONES_MAX:
        at.refuse(f"has {len(counts)} zones; the limit is {ZONES_MAX}")
    elif not all(0 < len(zone) <= ZONE_CHARACTERS_MAX and zone.isprintable() for zone in counts):
        at.refuse("has a name that no zone can have")
    elif spec.kind in GLOBAL_KINDS or spec.kind in JOBS:
        at.refuse("is only for replicated services")
    elif spec.HasField("autoscale"):
        at.refuse("cannot be combined with autoscale")
    elif (total := sum(counts.values())) > REPLICAS_MAX:
        at.refuse(f"adds up to {total} replicas; the limit is {REPLICAS_MAX}")
    elif total != spec.replicas:
        at.refuse(f"adds up to {total}, and deploy.replicas is {spec.replicas}; remove deploy.replicas")


def counts_text(counts: Mapping[str, int]) -> str:
    """Formats the replicas per zone, such as "cloud 2, home 1"."""
    return ", ".join(f"{zone} {counts[zone]}" for zone in sorted(counts))


def settle_zones(spec: objects.ServiceSpec, has_replica_count: bool) -> None:
    """Sets the replica count to the sum over all zones, unless the file gives one."""
    if spec.zones.counts and not has_replica_count and spec.kind not in GLOBAL_KINDS:
        spec.replicas = min(sum(spec.zones.counts.values()), REPLICAS_MAX)


ZONES = (
    Field(
        "x-fairway.on_disconnect",
        "on_disconnect",
        Choice({"replace": ON_DISCONNECT_REPLACE, "keep": ON_DISCONNECT_KEEP}),
        "`keep`: tasks stay on a host that is [cut off](sites.md#a-site-that-is-cut-off). By default, `replace`",
        rule=_check_on_disconnect,
    ),
    Field(
        "x-fairway.replicas_per_zone",
        "zones.counts",
        Custom(_fill_counts, formatter=counts_text, schema={"type": "object", "additionalProperties": Integer.schema}),
        "Number of tasks [in each zone](sites.md#a-site-that-is-cut-off), such as `{home: 1, cloud: 2}`",
        restarts=False,
        rule=_check_counts,
    ),
)
