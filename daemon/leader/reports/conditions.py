"""Merges the conditions that a host reports with the stored ones, and limits their number. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterable

from proto import objects_pb2 as objects

CONDITIONS_MAX = 32  # of one host; the rest is counted
MESSAGE_CHARACTERS_MAX = 300
MORE = "more"
BLOCKED_PATH_KINDS = ("underlay path", "overlay path", "overlay MTU")
PATH_KINDS = (*BLOCKED_PATH_KINDS, "underlay loss", "overlay loss")


def merged(
    before: Iterable[objects.NodeCondition],
    reported: Iterable[objects.NodeCondition],
    down: Collection[str],
    now_unix_ms: int,
) -> list[objects.NodeCondition]:
    """Returns a host's conditions after its report, in a fixed order, each with the time when it began.

    Conditions of paths to hosts that are down (`down`: node ids) are dropped. A changed message does not make a
    condition new.
    """
    since = {(each.kind, each.node_id): each.since_unix_ms for each in before}
    kept: dict[tuple[str, str], objects.NodeCondition] = {}
    for each in reported:
        if each.node_id in down and each.kind in PATH_KINDS:
            continue
        key = (each.kind, each.node_id)
        kept[key] = objects.NodeCondition(
            kind=each.kind,
            node_id=each.node_id,
            message=each.message[:MESSAGE_CHARACTERS_MAX],
            since_unix_ms=since.get(key) or now_unix_ms,
        )
    found = [kept[key] for key in sorted(kept)]
    if len(found) <= CONDITIONS_MAX:
        return found
    left_out = len(found) - CONDITIONS_MAX + 1
    more = objects.NodeCondition(
        kind=MORE, message=f"{left_out} more conditions", since_unix_ms=since.get((MORE, "")) or now_unix_ms
    )
    return [*found[: CONDITIONS_MAX - 1], more]
