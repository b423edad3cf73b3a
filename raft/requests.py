"""Defines the daemon's requests to a member, and runs membership changes step by step.

Each request carries a ticket: an object of the caller's choice that is returned with the answer.

A "round" is a numbered broadcast of heartbeats. A reply to it proves that the sender was up after the round began. A
"log id" is a random number that tells a member's log from one that replaced it after a disk loss. A voter whose log id
has changed may not vote.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass, replace

from proto.store_pb2 import Transaction, TransactionResult
from raft.consensus import Consensus
from raft.entry import membership_command, transaction_command
from raft.errors import Ambiguous, NotLeader, NotServed, Refused
from raft.journal import Journal
from raft.settings import Peer
from raft.transaction import resolved

CATCH_UP_ENTRIES = 64  # a learner this close to the end of the log gets its vote
CATCH_UP_MS_MAX = 30_000
HAND_OVER_MS_MAX = 5_000
HAND_OVER_REPEAT_MS = 500
ANSWER_MS_MAX = 1_000  # after this time the replies to a round are stale, and a new round begins
STEP_MS = 50  # polling interval of a change in progress

Outcome = TransactionResult | None | NotServed
Answer = tuple[object, Outcome]


@dataclass(slots=True)
class Propose:
    """Asks to append a transaction's command (raft/entry.py)."""

    ticket: object
    command: bytes

    def command_after(self, _indexes: Sequence[int]) -> bytes:
        return self.command


@dataclass(frozen=True)
class ProposeChain:
    """Asks to append transactions that each depend on the earlier ones (raft/transaction.py), with one ticket each.

    The versions that a transaction expects are known only once the earlier ones have log indexes.
    """

    tickets: tuple[object, ...]
    transactions: tuple[Transaction, ...]

    def command_after(self, indexes: Sequence[int]) -> bytes:
        """Returns the next command, given the log indexes of the earlier ones."""
        return transaction_command(resolved(self.transactions[len(indexes)], indexes))


@dataclass(frozen=True)
class ReadBarrier:
    """Asks for an answer once leadership is confirmed and everything committed so far is applied."""

    ticket: object


@dataclass(frozen=True)
class AddVoter:
    """Asks to give a member a vote, after it has caught up with the log."""

    ticket: object
    peer: Peer


@dataclass(frozen=True)
class RemoveVoter:
    """Asks to remove a voter."""

    ticket: object
    node_id: str


@dataclass(frozen=True)
class HandOver:
    """Asks to let another voter lead."""

    ticket: object
    node_id: str


@dataclass(frozen=True)
class Follow:
    """Asks the leader to start or stop replicating to a non-voter.

    This is how a member learns that it lost its vote while it was away, or that the cluster was recovered without it.
    """

    ticket: object
    peer: Peer
    wanted: bool


Request = Propose | ReadBarrier | AddVoter | RemoveVoter | HandOver | Follow
AnyRequest = Request | ProposeChain
Change = AddVoter | RemoveVoter | HandOver


class Changes:
    """Runs one membership or leadership change at a time."""

    def __init__(self, consensus: Consensus, journal: Journal) -> None:
        self._consensus = consensus
        self._journal = journal
        self._change: Change | None = None
        self._deadline = 0.0
        self._retry_at = 0.0
        self._index = 0  # the index of the entry that must commit; 0 until it is appended
        self._round = 0  # a reply to this round proves that the sender is up; 0 until a round has begun
        self._round_until = 0.0

    @property
    def handing_over(self) -> bool:
        """Returns whether leadership is being transferred. Appends pause then, so that the target can catch up."""
        return isinstance(self._change, HandOver)

    def wake_at(self, now: float) -> float:
        return now + STEP_MS / 1000 if self._change is not None else float("inf")

    def follow(self, request: Follow) -> Answer:
        """Applies the request at once, unless the member is a voter or about to become one."""
        consensus = self._consensus
        if not consensus.leads:
            return request.ticket, NotLeader(consensus.algorithm.leader_id())
        member = request.peer.node_id
        is_being_added = isinstance(self._change, AddVoter) and self._change.peer.node_id == member
        desired_learner = request.peer if request.wanted else None
        if not is_being_added and member not in consensus.voters and consensus.learners.get(member) != desired_learner:
            consensus.set_learner(request.peer, request.wanted)
        return request.ticket, None

    def start(self, change: Change, now: float) -> Answer | None:
        """Starts a change. Returns its answer if it is refused or has nothing to do."""
        refusal = self._refusal(change, now)
        if refusal is not None:
            return change.ticket, refusal
        if self._is_done(change):
            return change.ticket, None
        self._change = change
        self._index = 0
        self._round = 0
        self._retry_at = now
        limit_ms = HAND_OVER_MS_MAX if isinstance(change, HandOver) else CATCH_UP_MS_MAX
        self._deadline = now + limit_ms / 1000
        if isinstance(change, AddVoter) and change.peer.node_id not in self._consensus.voters:
            self._consensus.set_learner(change.peer, wanted=True)
        return None

    def step(self, now: float) -> Answer | None:
        """Advances the current change, and returns its answer once it has ended."""
        change = self._change
        if change is None:
            return None
        outcome: Outcome = None
        if not self._consensus.leads:
            if not isinstance(change, HandOver):
                outcome = self._lost_leadership_error()
        elif isinstance(change, HandOver):
            if now < self._deadline:
                self._hand_over(change, now)
                return None
            outcome = Refused(f"{change.node_id} did not take over within {HAND_OVER_MS_MAX} ms: try another")
        elif self._index == 0:
            outcome = self._no_majority_left(change, now) if now < self._deadline else self._on_timeout(change)
            if outcome is None:
                self._append_when_possible(change, now)
                return None
        elif self._consensus.algorithm.commit_index() < self._index:
            return None
        self._change = None
        return change.ticket, outcome

    # ---- conditions ---------------------------------------------------------------------------

    def _refusal(self, change: Change, now: float) -> NotServed | None:
        consensus = self._consensus
        own_id = self._own_id
        if not consensus.leads:
            return NotLeader(consensus.algorithm.leader_id())
        if self._change is not None:
            return Refused("another change of the voters or the leader is under way: try again later")
        if isinstance(change, RemoveVoter) and change.node_id == own_id:
            return Refused("the leader cannot take its own vote: hand the leadership over first")
        if isinstance(change, HandOver) and change.node_id not in consensus.voters:
            return Refused(f"{change.node_id} has no vote, so it cannot lead")
        return self._no_majority_left(change, now)

    def _no_majority_left(self, change: Change, now: float) -> Refused | None:
        """Refuses a removal that would leave no majority up.

        This is checked again while the removal waits, because a waiting removal blocks all other changes.
        """
        if not isinstance(change, RemoveVoter) or change.node_id not in self._consensus.voters:
            return None
        remaining_voters = self._consensus.voters - {change.node_id}
        responsive_voters = self._responsive_voters(remaining_voters, now)
        if 2 * len(responsive_voters) > len(remaining_voters):
            return None
        return Refused(
            f"without {change.node_id} only {len(responsive_voters)} of {len(remaining_voters)} voters would be up, "
            "which is no majority: bring another voter up first"
        )

    def _is_done(self, change: Change) -> bool:
        if isinstance(change, AddVoter):
            return change.peer in self._journal.membership
        if isinstance(change, RemoveVoter):
            return change.node_id not in self._consensus.voters
        return bool(change.node_id == self._consensus.algorithm.selfNode.id)

    def _append_when_possible(self, change: AddVoter | RemoveVoter, now: float) -> None:
        algorithm = self._consensus.algorithm
        journal = self._journal
        commit_index = algorithm.commit_index()
        # Raft's single-server changes are safe only one at a time, and once the leader has committed in its own term.
        if commit_index < algorithm.noop_index() or commit_index < journal.membership_index:
            return
        if isinstance(change, AddVoter):
            node_id = change.peer.node_id
            log_id = next((peer.log_id for peer in journal.membership if peer.node_id == node_id), None)
            if log_id is None:
                # A member cannot vote until it knows a membership, from the entry that set it or from a snapshot.
                required_index = max(
                    journal.last_index - CATCH_UP_ENTRIES, journal.membership_index, journal.first_index
                )
                voters = self._consensus.voters | {node_id}
                if algorithm.match_index(node_id) < required_index or not self._has_fresh_majority(
                    voters, {node_id}, now
                ):
                    return
                log_id = self._consensus.learner_logs.get(node_id, 0)
            added_peers: tuple[Peer, ...] = (replace(change.peer, log_id=log_id),)
        else:
            node_id = change.node_id
            added_peers = ()
            if not self._has_fresh_majority(self._consensus.voters - {node_id}, set(), now):
                return
        other_peers = tuple(peer for peer in journal.membership if peer.node_id != node_id)
        self._index = self._consensus.append(membership_command(other_peers + added_peers))

    def _has_fresh_majority(self, voters: Collection[str], required: Collection[str], now: float) -> bool:
        """Returns whether a majority of the future voters, and all of `required`, have answered a fresh round.

        A member that answered earlier, or that a new leader merely assumes to be up, may have lost its log since. The
        change could then leave voters that can never form a majority.
        """
        consensus = self._consensus
        if not self._round or now >= self._round_until:
            self._round = consensus.new_round(now)
            self._round_until = now + ANSWER_MS_MAX / 1000
        responders = {
            voter for voter in voters if voter == self._own_id or consensus.replication.round_of(voter) >= self._round
        }
        return 2 * len(responders) > len(voters) and responders.issuperset(required)

    @property
    def _own_id(self) -> str:
        return str(self._consensus.algorithm.selfNode.id)

    def _responsive_voters(self, voters: Collection[str], now: float) -> set[str]:
        """Returns this leader and those `voters` that answered recently and have not lost their log."""
        consensus = self._consensus
        recent_voters = {voter for voter in voters if consensus.algorithm.heard_at(voter) > now - 1.0}
        return (recent_voters - consensus.lost_logs) | {self._own_id}

    def _hand_over(self, change: HandOver, now: float) -> None:
        if now >= self._retry_at and self._consensus.hand_over(change.node_id):
            self._retry_at = now + HAND_OVER_REPEAT_MS / 1000

    def _lost_leadership_error(self) -> NotServed:
        if self._index:
            return Ambiguous("leadership was lost meanwhile: look who votes now and try again")
        return NotLeader(self._consensus.algorithm.leader_id())

    def _on_timeout(self, change: AddVoter | RemoveVoter) -> NotServed:
        if isinstance(change, AddVoter):
            peer = change.peer
            self._consensus.set_learner(peer, wanted=False)
            return Refused(
                f"{peer.node_id} at {peer.address}:{peer.port} did not catch up within {CATCH_UP_MS_MAX} ms: "
                "is its daemon running, and can this host reach that port?"
            )
        return Refused(
            "the change before this one is not committed yet, or no majority would be up: are the voters up?"
        )
