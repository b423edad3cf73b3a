"""Merges the conditions that a host reports with the stored ones, and limits their number. Pure.

A condition is a problem of a host, or of its network path to another host.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from copy import deepcopy

from proto import objects_pb2 as objects
from proto.rules.paths import UNREACHABLE

CONDITIONS_MAX = 32  # stored per host; further ones are only counted
MESSAGE_CHARACTERS_MAX = 300
MORE = "more"  # the kind of the condition that stands for those that are left out
DEAD_PATH_KINDS = ("underlay path", "overlay path")  # no packet of a task passes
BLOCKED_PATH_KINDS = (*DEAD_PATH_KINDS, "overlay MTU")
FAILING_PATH_KINDS = (*BLOCKED_PATH_KINDS, "underlay loss", "overlay loss")
CLOSED_PROBE_PORT = "probe port"  # does not affect tasks
PATH_KINDS = (*FAILING_PATH_KINDS, CLOSED_PROBE_PORT)


def merge_conditions(
    before: Collection[objects.NodeCondition],
    reported: Iterable[objects.NodeCondition],
    down: Collection[str],
    now_unix_ms: int,
) -> list[objects.NodeCondition]:
    """Returns a host's conditions after its report, in a fixed order, each with the time when it began.

    Conditions of paths to hosts that are down (`down`: node ids) are dropped. A changed message does not make a
    condition new. The condition `UNREACHABLE`, which the leader sets, is kept and comes last.
    """
    start_times = {(condition.kind, condition.node_id): condition.since_unix_ms for condition in before}
    by_key: dict[tuple[str, str], objects.NodeCondition] = {}
    for condition in reported:
        if condition.kind == UNREACHABLE or (condition.node_id in down and condition.kind in PATH_KINDS):
            continue
        key = (condition.kind, condition.node_id)
        by_key[key] = objects.NodeCondition(
            kind=condition.kind,
            node_id=condition.node_id,
            message=condition.message[:MESSAGE_CHARACTERS_MAX],
            since_unix_ms=start_times.get(key) or now_unix_ms,
        )
    conditions = [by_key[key] for key in sorted(by_key)]
    leader_conditions = [deepcopy(condition) for condition in before if condition.kind == UNREACHABLE]
    if len(conditions) <= CONDITIONS_MAX:
        return [*conditions, *leader_conditions]
    # The conditions that matter least are left out.
    conditions.sort(key=lambda condition: (bool(condition.node_id), condition.kind == CLOSED_PROBE_PORT))
    omitted_count = len(conditions) - CONDITIONS_MAX + 1
    summary = objects.NodeCondition(
        kind=MORE, message=f"{omitted_count} more conditions", since_unix_ms=start_times.get((MORE, "")) or now_unix_ms
    )
    return [*conditions[: CONDITIONS_MAX - 1], summary, *leader_conditions]
