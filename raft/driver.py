"""Runs the Raft loop of one member, without threads or sockets.

A "turn" is one iteration of that loop: it runs the timers, writes to disk, sends messages, applies committed entries
and answers requests. The owner (raft/worker.py or a simulator) passes in messages and requests, calls `turn` with the
time, and then sends the returned messages. By then the log, term and vote on which they depend are on disk. After any
exception the driver must be discarded.

A "ticket" is the object by which the caller matches an answer to its request. A "barrier" is a request that waits until
a linearizable read is safe. A stored row's "text" is its object as JSON, which is filled in later for people to read.
`rules` names the enabled safety checks (raft/rules.py); only tests disable any.
"""

from __future__ import annotations

import contextlib
import logging
import sqlite3
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field

from google.protobuf.message import DecodeError

from proto.store_pb2 import Transaction, TransactionResult
from raft import snapshot as snapshots
from raft.consensus import Consensus
from raft.database import as_transient_fault, is_corrupt
from raft.entry import MEMBERSHIP, NO_OP, TRANSACTION, Entry, membership_command
from raft.erasing import Eraser, wanted_revision
from raft.errors import Ambiguous, MemberFault, NotLeader, StateDamaged, Unavailable
from raft.features import require
from raft.journal import LOG_ID_BITS, Journal
from raft.messages import Append, Message
from raft.requests import Answer, AnyRequest, Changes, Follow, Propose, ProposeChain, ReadBarrier
from raft.rules import ALL_RULES, Rules
from raft.settings import Peer, RaftSettings
from raft.snapshot import Snapshot
from raft.state_file import Applied, StateFile
from raft.store import Store
from raft.transaction import TRANSACTION_FORMAT
from raft.watch import ChangeBatch

log = logging.getLogger(__name__)

NEVER = float("inf")
TEXT_PAUSE_SECONDS = 0.1  # between batches of JSON conversion, each of which takes a few milliseconds
Outbox = list[tuple[str, Message]]


@dataclass
class Turn:
    """Holds a turn's output: messages to send, changes to publish and answers to requests."""

    outbox: Outbox = field(default_factory=list)
    batches: list[ChangeBatch] = field(default_factory=list)
    restored: bool = False  # a snapshot replaced the store: copy all of it before applying `batches`
    answers: list[Answer] = field(default_factory=list)


@dataclass(frozen=True)
class _Barrier:
    ticket: object
    round: int  # the sequence number of the heartbeats that a majority must answer
    read_index: int


class Driver:
    """Drives one member. The constructor loads its state, and raises MemberFault if that is damaged."""

    def __init__(
        self,
        settings: RaftSettings,
        database: sqlite3.Connection,
        now: float,
        random: Callable[[], float],
        rules: Rules = ALL_RULES,
    ) -> None:
        self.store = Store()
        self._rules = rules
        self._settings = settings
        self._database = database
        self._state_file = StateFile(database, settings.feature_level)
        self._stored_position = self._state_file.load(self.store)
        self._eraser = Eraser(database, random)
        self.journal = Journal(
            database, self._stored_position.membership, rules, lambda: int(random() * (1 << LOG_ID_BITS)) + 1
        )
        if not self.journal.first_index <= self._stored_position.index <= self.journal.last_index:
            raise StateDamaged("log and tables do not fit together")
        if settings.bootstrap and self.journal.last_index == 1 and not self.journal.membership:
            self._bootstrap()
        self.consensus = Consensus(
            settings, self.journal, self._stored_position.index, now, random, self._take_snapshot, self._install, rules
        )
        self._membership_changes = Changes(self.consensus, self.journal)
        self._requests: deque[AnyRequest] = deque()
        self._pending_proposals: dict[int, tuple[int, object]] = {}  # index -> (term, ticket)
        self._pending_barriers: list[_Barrier] = []
        self._installed_snapshot: Snapshot | None = None
        self._batch_until = now
        self._flush_due = self._eraser.due_at(self.store, now)
        self._text_due = now if self._state_file.text_missing else NEVER

    # ---- input --------------------------------------------------------------------------------

    def request(self, request: AnyRequest) -> None:
        """Queues a request for the next turn. That turn or a later one returns the answer."""
        self._requests.append(request)

    def deliver(self, sender: str, message: Message, now: float) -> None:
        """Handles a message from an authenticated member."""
        self.consensus.deliver(sender, message, now)

    def connected(self, member: str, up: bool) -> None:
        """Records that the connection to a member opened or broke."""
        self.consensus.connected(member, up)

    def wake_at(self, now: float) -> float:
        """Returns when the next turn is due if nothing arrives, or infinity if no timer is running."""
        algorithm = self.consensus.algorithm
        if algorithm.applied_index() < algorithm.commit_index():
            return now
        requests_due = NEVER
        if self._requests:
            requests_due = self._batch_until if self._pending_proposals or self._pending_barriers else now
        return min(
            requests_due,
            self.consensus.wake_at(now),
            self._membership_changes.wake_at(now),
            min(self._flush_due, self._text_due),
        )

    def idle(self, now: float) -> bool:
        """Returns whether a turn would write, send and answer nothing. Assumes that all input was messages."""
        consensus = self.consensus
        return not (
            consensus.outbox
            or self._pending_barriers
            or self._installed_snapshot is not None
            or self.journal.dirty
            or (self._pending_proposals and not consensus.leads)
            or self._membership_changes.wake_at(now) < NEVER
            or consensus.can_make_progress()
            or self.wake_at(now) <= now
        )

    # ---- the turn -----------------------------------------------------------------------------

    def turn(self, now: float, send: Callable[[Outbox], None] | None = None) -> Turn:
        """Runs one turn. Raises MemberFault if the disk fails or the state can no longer be trusted.

        If `send` is given, messages leave as early as is safe, and the returned outbox is empty. A leader's entries
        leave before the disk write (see `_take_early_appends`), and all other messages leave before anything is
        applied.
        """
        turn = Turn()
        if now >= self._batch_until or not (self._pending_proposals or self._pending_barriers):
            self._take_requests(turn, now)
        self.consensus.tick(now)
        self._step_membership_change(turn, now)
        if send is not None and (early_appends := self._take_early_appends()):
            send(early_appends)
        try:
            if "persist-before-send" in self._rules or self._installed_snapshot is not None or now >= self._flush_due:
                self._make_durable(now)
        except sqlite3.Error as error:
            if (transient_fault := as_transient_fault(error)) is not None:
                raise transient_fault from error
            fault = StateDamaged if is_corrupt(error) else MemberFault
            raise fault(f"the cluster's state cannot be written: {error}") from error
        turn.outbox = self.consensus.outbox
        self.consensus.outbox = []
        if send is not None:
            send(turn.outbox)
            turn.outbox = []
        turn.restored = self._installed_snapshot is not None
        self._installed_snapshot = None
        self._apply(turn, now)
        self._answer_barriers(turn)
        return turn

    def close(self, write: bool) -> list[Answer]:
        """Fails the waiting requests. With `write`, also flushes the tables so that the next start is quick."""
        answers = self._fail_pending_requests("consensus stops on this host")
        try:
            if write and self._state_file.dirty_count:
                self._flush_due = 0.0
                self._make_durable(0.0)
        except sqlite3.Error as error:
            log.warning("the tables could not be brought up to date: %s; the log has everything", error)
        return answers

    # ---- requests -----------------------------------------------------------------------------

    def _take_requests(self, turn: Turn, now: float) -> None:
        if not self._requests:
            return
        # Later requests are batched while these are in flight, so that clients share a round trip and a write.
        self._batch_until = now + self._settings.gather_ms_max / 1000
        has_quorum = self.consensus.quorum(now)
        barriers: list[ReadBarrier] = []
        proposals_left = self._settings.proposals_turn_max
        while self._requests and proposals_left > 0:
            request = self._requests.popleft()
            if isinstance(request, Propose):
                proposals_left -= 1
                self._propose(turn, (request.ticket,), request.command_after, has_quorum)
            elif isinstance(request, ProposeChain):
                proposals_left -= len(request.tickets)
                self._propose(turn, request.tickets, request.command_after, has_quorum)
            elif isinstance(request, ReadBarrier):
                barriers.append(request)
            elif isinstance(request, Follow):
                turn.answers.append(self._membership_changes.follow(request))
            else:
                answer = self._membership_changes.start(request, now)
                if answer is not None:
                    turn.answers.append(answer)
        if barriers:
            self._begin_barriers(turn, barriers, now)

    def _propose(
        self, turn: Turn, tickets: Sequence[object], build_command: Callable[[Sequence[int]], bytes], has_quorum: bool
    ) -> None:
        """Appends consecutive commands, one per ticket. `build_command` receives the indexes of the earlier ones."""
        consensus = self.consensus
        refusal: NotLeader | Unavailable
        if not consensus.leads:
            refusal = NotLeader(consensus.algorithm.leader_id())
        elif not has_quorum:
            refusal = Unavailable("this host hears no majority of the voters: nothing can be changed now")
        elif self._membership_changes.handing_over:
            refusal = Unavailable("the leadership is being handed over: try again in a moment")
        elif len(self._pending_proposals) >= self._settings.proposals_waiting_max:
            refusal = Unavailable(f"{len(self._pending_proposals)} changes wait to be committed: try again in a moment")
        else:
            indexes: list[int] = []
            for ticket in tickets:
                indexes.append(consensus.append(build_command(indexes)))
                self._pending_proposals[indexes[-1]] = (consensus.algorithm.term(), ticket)
            return
        turn.answers.extend((ticket, refusal) for ticket in tickets)

    def _begin_barriers(self, turn: Turn, barriers: list[ReadBarrier], now: float) -> None:
        algorithm = self.consensus.algorithm
        if not self.consensus.leads:
            refusal = NotLeader(algorithm.leader_id())
            turn.answers.extend((barrier.ticket, refusal) for barrier in barriers)
            return
        # A leader does not know the commit index until an entry of its own term is committed.
        read_index = max(algorithm.commit_index(), algorithm.noop_index())
        round_ = self.consensus.new_round(now)
        self._pending_barriers.extend(_Barrier(barrier.ticket, round_, read_index) for barrier in barriers)

    def _step_membership_change(self, turn: Turn, now: float) -> None:
        last_index = self.journal.last_index
        answer = self._membership_changes.step(now)
        if answer is not None:
            turn.answers.append(answer)
        if not self.consensus.leads and (self._pending_proposals or self._pending_barriers):
            turn.answers.extend(self._fail_pending_requests("leadership was lost before it was committed"))
        if self.consensus.leads and self.journal.last_index > last_index:
            self.consensus.send_new(now)  # sends the entries appended since the tick

    def _take_early_appends(self) -> Outbox:
        """Removes and returns the Append messages that a leader may send before its own disk write.

        Raft lets a leader write and send in parallel (Ongaro's thesis, 10.2.1), provided that it counts itself only for
        durable entries. That holds because replies are delivered in a later turn, after the write. The entries that it
        reports as committed must already be durable here, as must its term and vote.
        """
        if not self.consensus.leads or self.journal.term_or_vote_dirty:
            return []
        early_messages: Outbox = []
        deferred_messages: Outbox = []
        deferred_members: set[str] = set()
        for member, message in self.consensus.outbox:
            durable_index = self.journal.durable_index if "count-own-disk" in self._rules else self.journal.last_index
            can_send_early = isinstance(message, Append) and message.commit_index <= durable_index
            if can_send_early and member not in deferred_members:
                early_messages.append((member, message))
            else:
                deferred_members.add(member)  # keeps each member's messages in order
                deferred_messages.append((member, message))
        self.consensus.outbox = deferred_messages
        return early_messages

    def _fail_pending_requests(self, reason: str) -> list[Answer]:
        answers: list[Answer] = [
            (ticket, Ambiguous(f"{reason}: it may happen or not, retry with the same request id"))
            for _, ticket in self._pending_proposals.values()
        ]
        not_leader = NotLeader(self.consensus.algorithm.leader_id())
        answers.extend((barrier.ticket, not_leader) for barrier in self._pending_barriers)
        self._pending_proposals.clear()
        self._pending_barriers.clear()
        return answers

    def _answer_barriers(self, turn: Turn) -> None:
        applied_index = self.consensus.algorithm.applied_index()
        unanswered_barriers: list[_Barrier] = []
        for barrier in self._pending_barriers:
            is_confirmed = "confirm-reads" not in self._rules or self.consensus.confirmed(barrier.round)
            if applied_index >= barrier.read_index and is_confirmed:
                turn.answers.append((barrier.ticket, None))
            else:
                unanswered_barriers.append(barrier)
        self._pending_barriers = unanswered_barriers

    # ---- disk ---------------------------------------------------------------------------------

    def _make_durable(self, now: float) -> None:
        state_due = now >= self._flush_due or (self._state_file.dirty_count >= self._settings.state_flush_objects)
        text_due = not state_due and now >= self._text_due
        if not (self.journal.dirty or state_due or text_due or self._installed_snapshot):
            return
        applied_position = (
            self._applied_position() if state_due or self._installed_snapshot is not None else self._stored_position
        )
        with self._transaction():
            self.journal.flush(with_commit=state_due or text_due or self._installed_snapshot is not None)
            if self._installed_snapshot is not None:
                self._state_file.replace(self.store, applied_position)
            elif state_due:
                self._state_file.flush(applied_position, self.store.revision)
            elif text_due:
                self._state_file.write_texts()
        self.journal.flushed()
        if state_due or self._installed_snapshot is not None:
            self._state_file.flushed()
            self._stored_position = applied_position
            self._compact()
            if now >= self._eraser.due_at(self.store, now):
                self._erase(now)
            self._flush_due = self._eraser.due_at(self.store, now)
        flush_s = self._settings.state_flush_ms / 1000
        self._text_due = now + (TEXT_PAUSE_SECONDS if text_due else flush_s) if self._state_file.text_missing else NEVER

    @contextlib.contextmanager
    def _transaction(self) -> Iterator[None]:
        self._database.execute("begin immediate")
        try:
            yield
            self._database.execute("commit")
        except sqlite3.Error:
            if self._database.in_transaction:
                self._database.execute("rollback")
            raise

    def _applied_position(self) -> Applied:
        index = self.consensus.algorithm.applied_index()
        if self._installed_snapshot is not None:
            index = self._installed_snapshot.index
        term = self.journal.term_at(index)
        assert term is not None
        return Applied(index, term, self.journal.membership_at(index))

    def _compact(self) -> None:
        settings = self._settings
        journal = self.journal
        to_index = min(journal.last_index - settings.log_entries_kept_max, self._stored_position.index)
        excess_bytes = journal.bytes_kept - settings.log_bytes_kept_max
        index = journal.first_index
        while excess_bytes > 0 and index < self._stored_position.index:
            excess_bytes -= len(journal.entries(index, 1)[0][0])
            index += 1
        journal.compact(max(to_index, index))

    def _erase(self, now: float) -> None:
        """Erases deleted data from the files. The tables on disk must include the last applied entry."""
        revision = wanted_revision(self.store)
        self.journal.compact(min(revision, self._stored_position.index))
        with self._transaction():
            self.journal.flush()
        self.journal.flushed()
        self._eraser.erase(revision, now)

    def _bootstrap(self) -> None:
        """Makes the first member of a new cluster its only voter."""
        settings = self._settings
        address = settings.advertise_address or settings.listen_address
        local_peer = Peer(settings.node_id, address, settings.port, self.journal.log_id)
        self.journal.setCurrentTerm(1, settings.node_id)
        self.journal.add(membership_command((local_peer,)), 2, 1)
        self.journal.setRaftCommitIndex(2)

    def _take_snapshot(self) -> Snapshot:
        applied_position = self._applied_position()
        return snapshots.take(self.store, applied_position.index, applied_position.term, applied_position.membership)

    def _install(self, snapshot: Snapshot) -> None:
        self.journal.restart(snapshot.index, snapshot.term, snapshot.membership)
        self.store.restore(snapshot.objects, snapshot.requests, snapshot.revision)
        self._installed_snapshot = snapshot

    # ---- applying -----------------------------------------------------------------------------

    def _apply(self, turn: Turn, now: float) -> None:
        algorithm = self.consensus.algorithm
        start = algorithm.applied_index() + 1
        commit_index = algorithm.commit_index()
        count = min(commit_index - start + 1, self._settings.applied_turn_max)
        if count <= 0:
            return
        for entry in self.journal.entries(start, count):
            self._apply_entry(turn, entry)
            algorithm.applied(entry[1])
        if self._state_file.dirty_count:
            self._flush_due = min(self._flush_due, now + self._settings.state_flush_ms / 1000)

    def _apply_entry(self, turn: Turn, entry: Entry) -> None:
        command, index, term = entry
        kind = command[0]
        if kind == TRANSACTION:
            result = self._apply_transaction(turn, command, index)
        elif kind in (MEMBERSHIP, NO_OP):
            result = TransactionResult(code=TransactionResult.OK, revision=self.store.revision)
            if kind == MEMBERSHIP:
                self._state_file.note_membership()
        else:
            raise MemberFault(
                f"log entry {index} is of kind {kind}, which this software does not know: start the newer software"
            )
        pending_proposal = self._pending_proposals.pop(index, None)
        if pending_proposal is not None:
            outcome = result if pending_proposal[0] == term else NotLeader(self.consensus.algorithm.leader_id())
            turn.answers.append((pending_proposal[1], outcome))

    def _apply_transaction(self, turn: Turn, command: bytes, index: int) -> TransactionResult:
        try:
            transaction = Transaction.FromString(command[1:])
        except DecodeError as error:
            if "total-apply" not in self._rules:
                raise
            # Every member sees the same bytes, so all of them skip this entry.
            log.error("log entry %d cannot be read and changes nothing: %s", index, error)
            return TransactionResult(code=TransactionResult.INVALID, revision=self.store.revision, message="unreadable")
        if transaction.format > TRANSACTION_FORMAT:
            raise MemberFault(
                f"log entry {index} has format {transaction.format}, this software knows "
                f"{TRANSACTION_FORMAT}: start the newer software"
            )
        if "stop-at-newer-level" in self._rules:
            require(self._settings.feature_level, transaction.feature_level)
        if "remember-requests" not in self._rules:
            transaction.request_id = ""
        request_id = transaction.request_id
        is_duplicate = self.store.remembers(request_id)
        result, changes = self.store.apply(transaction, index)
        if not is_duplicate:
            self._state_file.note(request_id, result, changes)
        if changes:
            turn.batches.append(ChangeBatch(index, changes))
        return result
