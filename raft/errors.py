"""Defines the errors that fail a request to a Raft member, and the fatal errors ("faults") that stop the member."""

from __future__ import annotations


class NotServed(Exception):
    """Reports that the member could not do what was asked of it."""


class NotLeader(NotServed):
    """Reports that this member does not lead, and nothing was changed. `leader_id` is None if it is unknown."""

    def __init__(self, leader_id: str | None) -> None:
        leader_hint = f"{leader_id} does" if leader_id else "no leader is known at the moment"
        super().__init__(f"this host does not lead the cluster: {leader_hint}")
        self.leader_id = leader_id


class Unavailable(NotServed):
    """Reports that there is no quorum, the queue is full or the member has stopped. Nothing was changed."""


class Ambiguous(NotServed):
    """Reports that the outcome is unknown. Retrying with the same request id is safe."""


class Refused(NotServed):
    """Reports that a membership change is not possible now. The message says what to do."""


class MemberFault(Exception):
    """Stops a member because continuing could lose or fork the cluster's state."""


class StateDamaged(MemberFault):
    """Reports corrupt stored state.

    The member has forgotten which votes it gave and which entries it acknowledged, so it must rejoin with a new log.
    """


class NotWritten(MemberFault):
    """Reports a transient write failure. Nothing was written, and the member restarts from disk until it succeeds."""


class DiskFull(NotWritten):
    """Reports that the disk is full."""


class DatabaseBusy(NotWritten):
    """Reports that another program holds the file locked, as `sqlite3` does within a transaction."""
