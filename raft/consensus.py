"""Combines the message filter, PySyncObj, pre-votes, replication and snapshots into one member's consensus.

This module has no I/O, clock or randomness of its own. `deliver` and `tick` are given the time, and outgoing messages
collect in `outbox`. The caller (raft/driver.py) makes the journal durable before it sends messages that depend on it.

The "guard" (raft/guard.py) is the message filter: it decides what PySyncObj may see. In names, a "rehearsal" is Raft's
pre-vote: a poll that precedes an election and does not raise the term. A "log id" is a random number that tells a
member's log from one that replaced it after a loss. A "round" numbers the leader's messages, so that replies can
confirm that it still leads. A "notice" tells followers of a new commit index.
"""

from __future__ import annotations

import logging
from collections.abc import Callable

from raft.algorithm import LONG_AGO, Algorithm
from raft.ambient import ambient
from raft.errors import MemberFault
from raft.guard import PySyncObjMessage, View, examine, has_vote
from raft.journal import Journal
from raft.messages import (
    Append,
    AppendReply,
    Message,
    SnapshotChunk,
    SnapshotReply,
    TakeOver,
    Vote,
    VoteRequest,
)
from raft.replication import Replication
from raft.rules import ALL_RULES, Rules
from raft.settings import Peer, RaftSettings
from raft.slowness import Slowness
from raft.snapshot import Chunk, Incoming, Snapshot
from raft.status import Role

log = logging.getLogger(__name__)

TIMER_GRAIN_SECONDS = 0.001  # PySyncObj's timers fire strictly after their deadline
NON_VOTER_TICK_SECONDS = 10.0  # extra delay between ticks for a member that has no vote and knows no leader
DISCONNECTED_HEARTBEATS = 3  # a disconnected leader counts as gone after this many missed heartbeats


class Consensus:
    """Runs consensus for one member.

    `take_snapshot` captures the applied state. `install` loads a snapshot into the store and the journal.
    """

    def __init__(
        self,
        settings: RaftSettings,
        journal: Journal,
        applied_index: int,
        now: float,
        random: Callable[[], float],
        take_snapshot: Callable[[], Snapshot],
        install: Callable[[Snapshot], None],
        rules: Rules = ALL_RULES,
    ) -> None:
        self.outbox: list[tuple[str, Message]] = []
        self.learners: dict[str, Peer] = {}
        self._settings = settings
        self._journal = journal
        self._random = random
        self._install = install
        self._node_id = settings.node_id
        self._rules = rules
        with ambient(now, random):
            self.algorithm = Algorithm(settings, journal, applied_index, self._send_from_pysyncobj)
        self.replication = Replication(settings, self.algorithm, journal, self._send, take_snapshot)
        self.algorithm.on_replicate(self._replicate)
        self._now = now
        self._slowness = Slowness(settings.election_ms_min / 1000)
        self._silence_s_max = settings.election_ms_min / 1000
        self._membership: tuple[Peer, ...] | None = None
        self._voters: frozenset[str] = frozenset()
        self.log_ids: dict[str, int] = {}  # voter -> id of the log that it must still have in order to vote
        self._has_vote = False
        self.learner_logs: dict[str, int] = {}  # learner -> id of the log that its acknowledgements refer to
        self.lost_logs: frozenset[str] = frozenset()  # voters that answered this leader with another log id
        self.leader_heard_at = LONG_AGO
        self.heard_at: dict[str, float] = {}
        self._disconnected: set[str] = set()  # members whose connection broke and has not reopened
        self._votes: tuple[int, set[str]] = (0, set())  # (term, members that voted for this one)
        self._pre_votes: set[str] | None = None  # pre-votes received; None outside a pre-vote
        self._pre_vote_won = False
        self._campaign_handed_over = False
        self._retry_seconds = float("inf")  # retry interval of an election caused by a broken connection
        self._led_term = 0
        self._last_heartbeat_at = now
        self._received_round_number = 0
        self._incoming: Incoming | None = None
        self._notice_at: float | None = None
        self.snapshots_refused = 0
        self._refresh_members()
        if self._is_only_voter:
            self._pre_vote_won = True  # no other member could win an election

    # ---- state --------------------------------------------------------------------------------

    @property
    def voters(self) -> frozenset[str]:
        return self._voters

    @property
    def leads(self) -> bool:
        return self.algorithm.leads()

    @property
    def _is_only_voter(self) -> bool:
        return self._has_vote and len(self._voters) == 1

    def role(self) -> Role:
        if not self._has_vote:
            return "learner"
        role: Role = self.algorithm.role()
        return role

    def majority(self, members: set[str]) -> bool:
        """Returns whether `members` includes more than half of the voters."""
        return 2 * len(members & self._voters) > len(self._voters)

    def quorum(self, now: float) -> bool:
        """Returns whether this member recently heard from a majority (as leader) or from its leader."""
        since = now - self._silence_s_max
        if self.leads:
            recent_voters = {voter for voter in self._voters if self.algorithm.heard_at(voter) > since}
            return self.majority(recent_voters | {self._node_id})
        return self.algorithm.leader_id() is not None and self.leader_heard_at > since

    def confirmed(self, round_: int) -> bool:
        """Returns whether a majority answered a message of this round, sent by this leader."""
        responders = {voter for voter in self._voters if self.replication.round_of(voter) >= round_}
        return self.majority(responders | {self._node_id})

    def can_make_progress(self) -> bool:
        """Returns whether this leader can commit or send more, in which case a `tick` is due at once."""
        if not self.leads:
            return False
        commit_index = self.algorithm.commit_index()
        last_index = self._journal.last_index
        if commit_index < last_index:
            voters_ahead = {voter for voter in self._voters if self.algorithm.match_index(voter) > commit_index}
            if self.majority(voters_ahead | {self._node_id}):
                return True
        return self.replication.unsent()

    def wake_at(self, now: float) -> float:
        """Returns when the next `tick` is due, or infinity if no timer is running."""
        if not self.leads:
            if self._pre_vote_won:
                return now
            due_s = self.algorithm.election_at()
            if not self._has_vote and self.algorithm.leader_id() is None:
                due_s += NON_VOTER_TICK_SECONDS  # the election timeout would have nothing to do
            if self.quorum(now):
                due_s = min(due_s, self.leader_heard_at + self._silence_s_max)
            return due_s + TIMER_GRAIN_SECONDS
        if self._voters == {self._node_id} and not self.learners:
            return float("inf")
        due_s = self.algorithm.heartbeat_at() + TIMER_GRAIN_SECONDS
        return min(due_s, self._notice_at) if self._notice_at is not None else due_s

    # ---- input --------------------------------------------------------------------------------

    def note_turn(self, due_s: float, ended_s: float) -> None:
        """Records when a turn (an iteration of the Raft loop) was due and ended. Late turns lengthen the timeouts."""
        previous_factor = self._slowness.stretch
        self._slowness.note_turn(due_s, ended_s)
        if (factor := self._slowness.stretch) != previous_factor:
            self._silence_s_max = factor * self._settings.election_ms_min / 1000
            self.algorithm.stretch_timeouts(factor)

    def connected(self, member: str, up: bool) -> None:
        """Records that the connection to a member opened, or broke and lost the messages in flight."""
        self.algorithm.connected(member, up)
        (self._disconnected.discard if up else self._disconnected.add)(member)
        if self.leads:
            self.replication.forget_sent(member)
        else:
            self._hasten_election()

    def deliver(self, sender: str, message: Message, now: float) -> None:
        """Handles a message from an authenticated member. Raises MemberFault if the state has forked."""
        self._now = now
        view = self._view(now, isinstance(message, VoteRequest))
        verdict = examine(view, sender, message)
        if verdict.dropped:
            log.debug("%s from %s dropped: %s", type(message).__name__, sender, verdict.dropped)
        self.heard_at[sender] = now
        if verdict.lost_log and sender not in self.lost_logs:
            log.warning("%s has lost its log: it has no part in votes until it was removed and added again", sender)
            self.lost_logs |= {sender}
        elif verdict.reply_accepted and sender in self.lost_logs:
            self.lost_logs -= {sender}  # the mismatch came from a delayed message of an earlier log
        if verdict.newer_term:
            self.algorithm.step_down(verdict.newer_term)
        if verdict.from_leader:
            self.leader_heard_at = now
            self._pre_votes = None
            self._pre_vote_won = False
            self._retry_seconds = float("inf")
        if verdict.reply_accepted and isinstance(message, AppendReply | SnapshotReply):
            self._record_log_id(sender, message.log_id)
        if verdict.deliver is not None:
            self._received_round_number = message.round if isinstance(message, Append) else 0
            with ambient(now, self._random):
                if verdict.vote:
                    self._votes[1].add(sender)
                self.algorithm.receive(sender, verdict.deliver)
        if self._pre_vote_won and self.algorithm.term() != view.term:
            self._pre_vote_won = False  # the pre-vote was for a term that has since begun
        if verdict.from_leader and self._disconnected:
            self._hasten_election()
        if verdict.rehearsal_vote:
            self._on_pre_vote(sender)
        for reply in verdict.replies:
            self._send(sender, reply)
        if verdict.reply_accepted:
            self._on_acknowledgement(sender, message, now)
        if verdict.from_leader and isinstance(message, SnapshotChunk):
            self._on_snapshot_chunk(sender, message)
        self._refresh_members()

    def tick(self, now: float) -> None:
        """Runs due elections and heartbeats, advances the commit index, and sends entries that members lack."""
        self._now = now
        is_election_due = not self.leads and (self._pre_vote_won or self.algorithm.election_at() <= now)
        if is_election_due and self._pre_vote_won:
            self.algorithm.campaign()
        elif is_election_due:
            self._on_election_timeout(now)
        self._pre_vote_won = False
        if self.leads or self.algorithm.election_at() < now:  # otherwise PySyncObj has nothing to do
            with ambient(now, self._random):
                self.algorithm.doTick(0)
        if is_election_due:
            self.algorithm.hasten_election(now + self._retry_seconds)
        self._refresh_members()
        if self.leads:
            self._retry_seconds = float("inf")
            self.send_new(now)
        else:
            self._notice_at = None
            if self.learners:
                self.learners.clear()
                self._membership = None
                self._refresh_members()

    def send_new(self, now: float) -> None:
        """Sends newly appended entries: at once to a majority, and soon to the other members."""
        self.replication.send_new(now)
        if not self.replication.notice_needed():
            self._notice_at = None
        elif self._notice_at is None:
            self._notice_at = now + self._settings.notice_ms / 1000
        elif self._notice_at <= now:
            self.replication.send_heartbeats(now, news_only=True)
            self._notice_at = None

    def append(self, command: bytes) -> int:
        """Adds a command to this leader's log and returns its index."""
        assert self.leads
        index = self.algorithm.append(command)
        self._refresh_members()
        return index

    def set_learner(self, peer: Peer, wanted: bool) -> None:
        """Starts or stops replicating to a member that has no vote."""
        if wanted:
            self.learners[peer.node_id] = peer
        else:
            self.learners.pop(peer.node_id, None)
        self._membership = None
        self._refresh_members()

    def hand_over(self, member: str) -> bool:
        """Asks a voter to campaign at once. Returns False unless this member leads and the voter has caught up."""
        if not self.leads or self.algorithm.match_index(member) != self._journal.last_index:
            return False
        self._send(member, TakeOver(self.algorithm.term()))
        return True

    def new_round(self, now: float) -> int:
        """Starts a round of heartbeats and returns its number. Each reply confirms that this member still leads."""
        self.replication.round += 1
        self.replication.send_heartbeats(now)
        return self.replication.round

    # ---- elections ----------------------------------------------------------------------------

    def _leader_gone_at(self) -> float:
        """Returns when a disconnected leader counts as gone, or infinity if its connection has not broken.

        The kernel closes the connections of a process that ends, and leaves open those of one that is only slow.
        """
        if self.algorithm.leader_id() not in self._disconnected:
            return float("inf")
        return self.leader_heard_at + DISCONNECTED_HEARTBEATS * self._settings.heartbeat_ms / 1000

    def _rank(self) -> int:
        """Returns this voter's rank by id. Voters campaign a heartbeat apart in that order, to avoid split votes."""
        return sum(voter <= self._node_id for voter in self._voters - self._disconnected)

    def _hasten_election(self) -> None:
        self.algorithm.hasten_election(self._leader_gone_at() + self._rank() * self._settings.heartbeat_ms / 1000)

    def _on_election_timeout(self, now: float) -> None:
        if self._leader_gone_at() <= now:
            self._retry_seconds = (DISCONNECTED_HEARTBEATS + self._rank()) * self._settings.heartbeat_ms / 1000
        else:
            self._retry_seconds *= 2  # back off until the normal election timeout is the shorter one
        with ambient(now, self._random):
            self.algorithm.postpone_election(now)
        self.algorithm.forget_leader()
        self._pre_votes = None
        if not self._has_vote:
            return
        self._campaign_handed_over = self.algorithm.handed_over()
        if self._campaign_handed_over or self._is_only_voter or "rehearse-elections" not in self._rules:
            self.algorithm.campaign()
            return
        self._pre_votes = {self._node_id}
        last_index = self._journal.last_index
        last_term = self._journal.term_at(last_index) or 0
        for member in sorted(self._voters - {self._node_id}):
            request = VoteRequest(self.algorithm.term() + 1, last_index, last_term, True, False, self.log_ids[member])
            self._send(member, request)

    def _on_pre_vote(self, sender: str) -> None:
        assert self._pre_votes is not None
        self._pre_votes.add(sender)
        if self.majority(self._pre_votes):
            self._pre_votes = None
            self._pre_vote_won = True

    # ---- answers and snapshots ----------------------------------------------------------------

    def _record_log_id(self, sender: str, log_id: int) -> None:
        """Discards a learner's earlier acknowledgements if its log id has changed."""
        if sender in self.learners and self.learner_logs.get(sender) != log_id:
            self.learner_logs[sender] = log_id
            self.algorithm.lower_match_index(sender, 0)

    def _on_acknowledgement(self, sender: str, message: Message, now: float) -> None:
        if isinstance(message, AppendReply):
            self.replication.replied(sender, message.round, message.reset, message.next_index)
        elif isinstance(message, SnapshotReply):
            self.algorithm.heard(sender, now)
            self.replication.snapshot_replied(sender, message, now)

    def _on_snapshot_chunk(self, sender: str, chunk: SnapshotChunk) -> None:
        is_in_log = self._journal.term_at(chunk.snapshot_index) == chunk.snapshot_term
        if is_in_log or chunk.snapshot_index <= self.algorithm.commit_index():
            # The log already covers the snapshot. Replacing it would drop acknowledged entries.
            self.algorithm.committed(chunk.snapshot_index)
            self._incoming = None
            self._acknowledge_snapshot(sender, chunk)
            return
        snapshot_position = (chunk.snapshot_index, chunk.snapshot_term)
        if self._incoming is None or (self._incoming.index, self._incoming.term) != snapshot_position:
            settings = self._settings
            in_order = "pieces-in-order" in self._rules
            self._incoming = Incoming(*snapshot_position, settings.snapshot_bytes_max, in_order, settings.feature_level)
        try:
            is_accepted = self._incoming.add(Chunk(chunk.offset_bytes, chunk.data, chunk.sha256))
            if is_accepted and chunk.sha256:
                snapshot = self._incoming.finish(chunk.sha256)
                self._incoming = None
                self._install(snapshot)
                self.algorithm.restarted(snapshot.index)
                self._acknowledge_snapshot(sender, chunk)
                return
        except ValueError as error:
            # The snapshot is not acknowledged, so the leader sends it again from the start.
            log.error("a snapshot from %s is refused: %s", sender, error)
            self.snapshots_refused += 1
            self._incoming = None
            if "refuse-bad-snapshots" not in self._rules:
                self._acknowledge_snapshot(sender, chunk)
                return
        next_offset = self._incoming.offset_bytes if self._incoming is not None else 0
        self._send(
            sender,
            SnapshotReply(self.algorithm.term(), chunk.snapshot_index, next_offset, chunk.round, self._journal.log_id),
        )

    def _acknowledge_snapshot(self, sender: str, chunk: SnapshotChunk) -> None:
        term = self.algorithm.term()
        next_index = chunk.snapshot_index + 1
        reply = AppendReply(term, next_index, True, False, chunk.round, self._journal.log_id)
        self._send(sender, reply)

    # ---- output -------------------------------------------------------------------------------

    def _send(self, member: str, message: Message) -> None:
        self.outbox.append((member, message))

    def _send_from_pysyncobj(self, member: str, message: PySyncObjMessage) -> None:
        """Converts a message from PySyncObj to Fairway's format and queues it."""
        match message["type"]:
            case "request_vote":
                self._votes = (message["term"], {self._node_id})
                self._send(
                    member,
                    VoteRequest(
                        message["term"],
                        message["last_log_index"],
                        message["last_log_term"],
                        handed_over=self._campaign_handed_over,
                        log_id=self.log_ids.get(member, 0),
                    ),
                )
            case "response_vote":
                self._send(member, Vote(message["term"]))
            case "next_node_idx":
                index = message["next_node_idx"]
                success = message["success"]
                reset = message["reset"]
                term = self.algorithm.term()
                round_ = self._received_round_number
                self._send(member, AppendReply(term, index, success, reset, round_, self._journal.log_id))
            case kind:
                raise MemberFault(f"PySyncObj wanted to send a message of type {kind!r}")

    def _replicate(self) -> float:
        """Sends heartbeats and returns the seconds until the next ones."""
        if self._led_term != self.algorithm.term():
            self._led_term = self.algorithm.term()
            self.replication.restart()
        all_caught_up = self.replication.all_caught_up(self._last_heartbeat_at)
        self._last_heartbeat_at = self._now
        self.replication.send_heartbeats(self._now)
        return (self._settings.quiet_heartbeat_ms if all_caught_up else self._settings.heartbeat_ms) / 1000

    # ---- members and view ---------------------------------------------------------------------

    def _refresh_members(self) -> None:
        if self._journal.membership is self._membership:
            return
        self._membership = self._journal.membership
        self._voters = frozenset(peer.node_id for peer in self._membership)
        previous_log_ids = self.log_ids
        self.log_ids = {peer.node_id: peer.log_id for peer in self._membership}
        self._has_vote = has_vote(self._view(self._now, for_vote_request=False))
        # A member that was removed and added again has a new log, which is not known to be lost.
        self.lost_logs = frozenset(
            voter for voter in self.lost_logs if self.log_ids.get(voter) == previous_log_ids[voter]
        )
        for member in self._voters & self.learners.keys():
            del self.learners[member]
        self.algorithm.set_members(self._voters, self.learners, self._now)
        self.replication.set_members((self._voters | self.learners.keys()) - {self._node_id}, self._voters)

    def _view(self, now: float, for_vote_request: bool) -> View:
        """Returns the member's state for the guard. `leader_alive` is computed only for a vote request."""
        term, votes = self._votes
        return View(
            me=self._node_id,
            role=self.algorithm.role(),
            term=self.algorithm.term(),
            voted_for=self.algorithm.voted_for(),
            leader_id=self.algorithm.leader_id(),
            leader_alive=for_vote_request and self.quorum(now) and now < self._leader_gone_at(),
            voters=self._voters,
            learners=self.learners,
            votes=votes if term == self.algorithm.term() else (),
            rehearsal_votes=self._pre_votes,
            commit_index=self.algorithm.commit_index(),
            log=self._journal,
            log_id=self._journal.log_id,
            log_ids=self.log_ids,
            rules=self._rules,
        )
