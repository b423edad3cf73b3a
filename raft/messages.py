"""Defines the messages between Raft members. The connection identifies the sender, never the message.

`term` is the sender's term. In a pre-vote ("rehearsal") and its replies, it is the term that the election would have.

`round` is a sequence number of the leader. Replies echo it, which confirms that the sender still leads. A "log id" is a
random number that tells a member's log from one that replaced it after a disk loss. The membership records each voter's
log id, and a voter whose log has another id may not vote.
"""

from __future__ import annotations

from dataclasses import dataclass

from raft.entry import Entry


@dataclass(frozen=True, slots=True)
class VoteRequest:
    """Requests a vote, or a pre-vote if `rehearsal` is set. `handed_over` means that the leader asked for it."""

    term: int
    last_log_index: int
    last_log_term: int
    rehearsal: bool = False
    handed_over: bool = False
    log_id: int = 0  # the log id that the membership records for the receiver; 0 matches any


@dataclass(frozen=True, slots=True)
class Vote:
    """Grants a vote. There is no message for a refusal."""

    term: int
    rehearsal: bool = False


@dataclass(frozen=True, slots=True)
class Append:
    """Carries the entries after (previous_index, previous_term). Without entries it is a heartbeat."""

    term: int
    previous_index: int
    previous_term: int
    commit_index: int
    entries: tuple[Entry, ...] = ()
    round: int = 0


@dataclass(frozen=True, slots=True)
class AppendReply:
    """Answers an Append. On `success`, all entries before `next_index` match the leader's and are durable."""

    term: int
    next_index: int
    success: bool
    reset: bool  # the leader must rewind and send again from `next_index`
    round: int = 0
    log_id: int = 0  # the id of the sender's log; 0 from builds without log ids


@dataclass(frozen=True, slots=True)
class TakeOver:
    """Asks the receiver, on the leader's behalf, to start an election at once."""

    term: int


@dataclass(frozen=True, slots=True)
class StaleTerm:
    """Tells the receiver that its term is older than `term`."""

    term: int


@dataclass(frozen=True, slots=True)
class SnapshotChunk:
    """Carries one chunk of a snapshot stream (raft/snapshot.py)."""

    term: int
    snapshot_index: int
    snapshot_term: int
    offset_bytes: int
    data: bytes
    sha256: bytes = b""
    round: int = 0


@dataclass(frozen=True, slots=True)
class SnapshotReply:
    """Requests the snapshot stream from `offset_bytes` on."""

    term: int
    snapshot_index: int
    offset_bytes: int
    round: int = 0
    log_id: int = 0  # as in AppendReply


Message = VoteRequest | Vote | Append | AppendReply | TakeOver | StaleTerm | SnapshotChunk | SnapshotReply
