"""Decides whether a daemon is healthy after an upgrade: everything that worked before must still work. Pure.

A part that was already broken need not work, since otherwise a host could not be upgraded to fix it.
"""

from __future__ import annotations

from proto.control_pb2 import LocalStatusReply as Status

_MESSAGES = {
    Status.PART_LEADER_SESSION: "it has no session with the leader",
    Status.PART_CONSENSUS: "it takes no part in consensus",
    Status.PART_CONTAINERS: "it has not taken over the containers",
    Status.PART_NETWORK: "it has not set up the network",
    Status.PART_SIDE_LOOPS: "one of its loops keeps failing",
}


def problem(before: Status | None, now: Status | None) -> str:
    """Returns why the daemon is unhealthy, or "" if it is healthy. A status of None means that it did not answer."""
    if now is None:
        return "it does not answer"
    if now.phase == "starting":
        return "it is still starting"
    if before is None:
        return ""
    if before.node_id and now.node_id != before.node_id:
        return "it does not know its cluster"
    newly_broken_parts = [part for part in now.not_working if part not in before.not_working]
    return "; ".join(_MESSAGES.get(part, f"its part {part} does not work") for part in newly_broken_parts)
