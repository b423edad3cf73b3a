"""Lists the events that the simulator counts, to reveal those that never happen.

Counts reflect actual effects rather than the scheduled faults: a full disk counts only if it made a write fail.
"""

from __future__ import annotations

from collections.abc import Mapping

from raft.simulation.plan import FAULTS

GROUPS: dict[str, tuple[str, ...]] = {
    "messages": (
        "messages",  # all that were sent
        "messages lost",  # dropped at random
        "messages delayed by 50 ms and more",  # by latency or a partition
        "messages that overtook others",  # delivered out of order
        "messages repeated",  # delivered twice
        "messages lost by a partition",  # dropped while their link was blocked
        "messages held by a partition",  # delivered once their link was no longer blocked
        "connections broken",  # each direction counts separately
        "messages lost with a connection",  # in flight when their connection broke, and dropped
        "messages behind the next connection's",  # in flight when their connection broke, and delivered late
        "messages of long ago again",  # old messages that were replayed
        "messages of strangers",  # sent by a host that is not a member
        "messages before the sender's own write",  # entries that a leader sent before they were on its disk
        "pieces of snapshots",  # snapshot chunks that were sent
        "pieces of snapshots damaged",  # chunks in which a bit was flipped
    ),
    "disks": (
        "power cuts",  # of all kinds
        "power cuts at begin",  # at an SQL BEGIN statement
        "power cuts at insert",  # at an SQL INSERT
        "power cuts at delete",  # at an SQL DELETE
        "power cuts at update",  # at an SQL UPDATE
        "power cuts at commit",  # at an SQL COMMIT, before the transaction was durable
        "power cuts at commit that got to the disk",  # at an SQL COMMIT, once the transaction was durable
        "power cuts after early messages",  # while a leader wrote entries that it had already sent
        "power cuts between messages",  # while a member was sending a batch of messages
        "power cuts that tore files",  # left a mix of old and new sectors in real files
        "stops for a full disk",  # a member stopped because its disk was full
        "stops for a disk's error",  # a member stopped after an I/O error
        "damaged disks refused",  # a member refused to start from corrupt data
        "disks lost",  # a member restarted with an empty disk
        "disks of voters lost",  # the same, for a voter
        "slow writes",  # disk writes that were delayed
    ),
    "hosts": (
        "slow turns",  # iterations of a member's Raft loop that were delayed
        "runs with clocks that drift",  # the members' clocks ran at different rates
        "stops of older builds",  # a member stopped at data that were too new for its software
        "runs that lost a majority's disks",  # ended early, since too few voters still had their logs
    ),
    "log": (
        "elections won",  # terms that had a leader
        "entries committed",  # log entries of all kinds
        "large entries committed",  # writes that a client padded to several kilobytes
        "commands that make no sense committed",  # entries that were deliberately unparsable
        "changes of the voters committed",  # membership changes
        "snapshots installed",  # a member replaced its state with the leader's snapshot
    ),
    "clients": (
        "operations acknowledged",  # the client learned the outcome
        "operations without outcome",  # the client never learned it
        "parts of chains acknowledged",  # successful writes within batches of dependent writes
        "current reads",  # linearizable reads that were answered
        "histories judged",  # registers (stored values) whose operations were checked for linearizability
        "histories too complex to judge",  # that check reached its step limit
    ),
    "planned faults": tuple(f"fault {kind}" for kind in FAULTS),
}
NAMES = frozenset(name for names in GROUPS.values() for name in names)
# Events that are allowed never to happen.
OPTIONAL_EVENTS = frozenset({"histories too complex to judge", "runs that lost a majority's disks"})


def missing_events(counts: Mapping[str, int]) -> list[str]:
    """Returns the names of the expected events that never happened."""
    return sorted(name for name in NAMES - OPTIONAL_EVENTS if not counts.get(name))


def table(counts: Mapping[str, int]) -> str:
    """Returns all counts, by group, in columns that a person can read."""
    lines: list[str] = []
    for group, names in GROUPS.items():
        lines.append(f"{group}:")
        lines += [f"  {counts.get(name, 0):>10}  {name.removeprefix('fault ')}" for name in names]
    return "\n".join(lines)
