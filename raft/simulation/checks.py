"""Checks the invariants of consensus throughout a run, and raises Violation as soon as one fails.

A "driver" (raft/driver.py) holds a member's Raft state and runs its "turns": iterations of the Raft loop, each of which
handles the queued input, writes to disk and sends. A "log id" identifies a member's log, and changes when its disk is
lost. A "ticket" identifies the request that an answer belongs to; a `Probe` is the ticket of a linearizable read.
`rehearsal` marks a pre-vote. A member's `*_seen` fields hold its values as of the previous check.
"""

from __future__ import annotations

from google.protobuf.message import DecodeError

from proto import objects_pb2 as objects
from proto.store_pb2 import Transaction, TransactionResult
from raft.cluster_level import feature_level_of
from raft.driver import Driver, Turn
from raft.entry import TRANSACTION
from raft.messages import Vote
from raft.settings import Peer
from raft.simulation.clients import Attempt, Probe
from raft.simulation.member import SimulatedMember
from raft.store import Store

Digest = tuple[tuple[str, int, str], ...]


class Violation(Exception):
    """Reports a violated invariant."""


class Checks:
    """Checks every turn of every member, after its disk write and before its outbox is sent."""

    def __init__(self, members: dict[str, SimulatedMember], corruption: bool) -> None:
        self.committed: dict[int, tuple[int, bytes]] = {1: (0, b"\x01")}
        self.commit_index = 1  # the highest commit index of any member
        self.leaders: dict[int, str] = {}
        self.acknowledged = 0
        self._members = members
        self._corruption = corruption
        self._votes: dict[tuple[int, str, int], str] = {}  # the candidate, by term, voter and log id
        self._reference = Store()  # the result of applying the committed entries
        self._reference_index = 1
        self._digests: dict[int, Digest] = {1: ()}
        self._effects: dict[str, int] = {}  # request id -> the log index at which it changed the store

    def after_turn(self, member: SimulatedMember, driver: Driver, turn: Turn) -> None:
        """Checks every invariant that one turn could violate."""
        consensus = driver.consensus
        algorithm = consensus.algorithm
        if consensus.leads:
            self._check_leader(member.name, driver)
            self._check_acknowledgements(member.name, driver)
        commit_index = algorithm.commit_index()
        if commit_index > member.commit_seen or turn.restored:
            self._check_commits(member, driver, commit_index)
        member.membership_seen = driver.journal.membership
        if algorithm.applied_index() != member.applied_seen or turn.restored:
            self.applied(member, driver)
        for receiver, message in turn.outbox:
            if isinstance(message, Vote):
                self._check_vote(member.name, driver, receiver, message)
        for ticket, outcome in turn.answers:
            if isinstance(outcome, TransactionResult):
                self._check_answer(ticket, outcome, algorithm.applied_index())
            elif outcome is None and isinstance(ticket, Probe) and algorithm.applied_index() < ticket.committed_before:
                raise Violation(
                    f"{member.name} answered a current read as of entry {algorithm.applied_index()}; when it was asked "
                    f"{ticket.committed_before} was committed"
                )
        if consensus.snapshots_refused and not self._corruption:
            raise Violation(f"{member.name} refused a snapshot that nobody had damaged")
        if driver.journal.dirty and "persist-before-send" in member.rules:
            raise Violation(f"{member.name} ended a turn with something that is not on its disk")

    def after_failed_turn(self, member: SimulatedMember, driver: Driver) -> None:
        """Records the durable entries that a member had committed when a fault ended its turn.

        The member has not reported them yet, but may do so after a restart, when the membership may have changed.
        """
        journal = driver.journal
        commit_index = driver.consensus.algorithm.commit_index()
        while commit_index > member.commit_seen:
            term = journal.term_at(commit_index)
            if term is not None and member.holds(commit_index, term, journal.log_id):
                self._check_commits(member, driver, commit_index)
                return
            commit_index -= 1

    def applied(self, member: SimulatedMember, driver: Driver) -> None:
        """Checks that the member's store equals the result of applying the committed entries."""
        index = driver.consensus.algorithm.applied_index()
        if index < member.applied_seen:
            raise Violation(f"{member.name} went back from applied entry {member.applied_seen} to {index}")
        member.applied_seen = index
        if (level := feature_level_of(driver.store)) > member.settings.feature_level:
            raise Violation(f"{member.name} goes on at feature level {level} with a build that does not know it")
        self._replay()
        expected_digest = self._digests.get(index)
        if expected_digest is None:
            raise Violation(f"{member.name} applied entry {index}, which nobody had committed")
        actual_digest = _digest(driver.store)
        if actual_digest != expected_digest:
            raise Violation(
                f"{member.name} after entry {index} has {actual_digest}, the committed log makes {expected_digest}"
            )

    # ---- invariants ---------------------------------------------------------------------------

    def _check_leader(self, name: str, driver: Driver) -> None:
        term = driver.consensus.algorithm.term()
        if self.leaders.get(term) == name:
            return
        if term in self.leaders:
            raise Violation(f"two leaders in term {term}: {self.leaders[term]} and {name}")
        self.leaders[term] = name
        voters = driver.consensus.voters
        supporters = {
            voter for voter in voters if self._votes.get((term, voter, driver.consensus.log_ids[voter])) == name
        } | {name}
        if 2 * len(supporters) <= len(voters):
            raise Violation(f"{name} leads term {term} by the votes of {sorted(supporters)} out of {sorted(voters)}")
        committed_term, _ = self.committed[self.commit_index]
        journal = driver.journal
        if committed_term > term:
            return  # elected by late votes while another member already leads, so it cannot commit anything
        if self.commit_index >= journal.first_index and journal.term_at(self.commit_index) != committed_term:
            raise Violation(f"{name} leads term {term} without the committed entry {self.commit_index}")

    def _check_acknowledgements(self, name: str, driver: Driver) -> None:
        """Checks that followers hold what the leader believes they hold, unless a newer leader replaced it."""
        algorithm = driver.consensus.algorithm
        journal = driver.journal
        for voter in driver.consensus.voters:
            if voter == name:
                continue
            match_index = algorithm.match_index(voter)
            follower = self._members[voter].driver
            term = journal.term_at(match_index)
            if term is None or follower is None or follower.consensus.algorithm.term() > algorithm.term():
                continue
            if not self._members[voter].holds(match_index, term, driver.consensus.log_ids[voter]):
                raise Violation(
                    f"{name} believes that {voter} has entry {match_index} of term {term}, which it has not"
                )

    def _check_commits(self, member: SimulatedMember, driver: Driver, commit_index: int) -> None:
        journal = driver.journal
        for index in range(max(member.commit_seen + 1, journal.first_index + 1), commit_index + 1):
            command, _, term = journal.entries(index, 1)[0]
            recorded_entry = self.committed.setdefault(index, (term, command))
            if recorded_entry != (term, command):
                raise Violation(
                    f"{member.name} committed another entry {index} (term {term}) than term {recorded_entry[0]}'s"
                )
        member.commit_seen = commit_index
        if commit_index <= self.commit_index:
            return
        if commit_index not in self.committed:
            raise Violation(f"{member.name} says that {commit_index} is committed, which no leader had committed")
        term, _ = self.committed[commit_index]
        # A leader may have committed and then begun a change of the membership in the same turn.
        memberships = (member.membership_seen or journal.membership, journal.membership)
        if not any(self._majority_holds(membership, commit_index, term) for membership in memberships):
            voters = [peer.node_id for peer in journal.membership]
            holders = [peer.node_id for peer in journal.membership if self._holds(peer, commit_index, term)]
            raise Violation(
                f"{member.name} committed entry {commit_index} that only {holders} of {voters} have on disk"
            )
        self.commit_index = commit_index

    def _majority_holds(self, membership: tuple[Peer, ...], index: int, term: int) -> bool:
        return 2 * sum(self._holds(peer, index, term) for peer in membership) > len(membership)

    def _holds(self, peer: Peer, index: int, term: int) -> bool:
        return self._members[peer.node_id].holds(index, term, peer.log_id)

    def _check_vote(self, name: str, driver: Driver, receiver: str, vote: Vote) -> None:
        if vote.rehearsal:
            return
        if not driver.journal.membership:
            raise Violation(f"{name} voted for {receiver} in term {vote.term} and knows no membership")
        first_candidate = self._votes.setdefault((vote.term, name, driver.journal.log_id), receiver)
        if first_candidate != receiver or self.leaders.get(vote.term) == name:
            raise Violation(f"{name} voted twice in term {vote.term}: for {first_candidate} and for {receiver}")

    def _check_answer(self, ticket: object, outcome: TransactionResult, applied_index: int) -> None:
        self.acknowledged += 1
        request_id = ticket.request_id if isinstance(ticket, Attempt) else str(ticket)
        if outcome.revision > applied_index:
            raise Violation(f"{request_id} was answered with revision {outcome.revision} before it was applied")
        if outcome.code == TransactionResult.OK and self._effects.get(request_id) != outcome.revision:
            raise Violation(
                f"{request_id} was acknowledged at {outcome.revision}, but in the committed log its effect is at "
                f"{self._effects.get(request_id)}"
            )

    def _replay(self) -> None:
        while (next_index := self._reference_index + 1) in self.committed:
            _, command = self.committed[next_index]
            if command[0] == TRANSACTION:
                self._replay_transaction(command, next_index)
            self._reference_index = next_index
            self._digests[next_index] = self._digests.get(next_index) or self._digests[next_index - 1]

    def _replay_transaction(self, command: bytes, index: int) -> None:
        try:
            transaction = Transaction.FromString(command[1:])
        except DecodeError:
            return
        _, changes = self._reference.apply(transaction, index)
        if changes:
            if transaction.request_id in self._effects:
                raise Violation(f"{transaction.request_id} had an effect twice: the last time at {index}")
            self._effects[transaction.request_id] = index
            self._digests[index] = _digest(self._reference)


def _digest(store: Store) -> Digest:
    """Returns the ids, versions and values of the Tenant objects that the simulated clients use as registers."""
    registers = [
        (tenant.meta.id, tenant.meta.version, tenant.description[:40]) for tenant in store.table(objects.Tenant)
    ]
    return tuple(sorted(registers))
