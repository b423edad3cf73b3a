"""Provides the daemon's interface to consensus: proposals, reads, watches and membership changes.

    member = Member(settings, peers, tls)
    await nursery.start(member.run)
    result = await member.propose(transaction)
    member.store.get(objects_pb2.Node, node_id)

Everything here runs in the main trio loop. Consensus itself has a thread and a trio loop of its own (raft/worker.py),
so that nothing the daemon does delays a heartbeat. `Worker.seen` is the latest status that the Raft thread published. A
"ticket" holds the answer to one request.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Sequence

import trio

from proto.process import clock
from proto.store_pb2 import Transaction, TransactionResult
from raft.cluster_level import feature_level_problem
from raft.entry import transaction_command
from raft.errors import Ambiguous, MemberFault, NotLeader, NotServed, Refused, Unavailable
from raft.handover import Handover, Ticket
from raft.link import TlsSource
from raft.requests import (
    CATCH_UP_MS_MAX,
    HAND_OVER_MS_MAX,
    AddVoter,
    AnyRequest,
    Follow,
    HandOver,
    Propose,
    ProposeChain,
    ReadBarrier,
    RemoveVoter,
    Request,
)
from raft.settings import Peer, RaftSettings
from raft.status import PeerStatus, RaftStatus
from raft.store import Store
from raft.system import System
from raft.worker import Worker

__all__ = [
    "Ambiguous",
    "Member",
    "MemberFault",
    "NotLeader",
    "NotServed",
    "Peer",
    "Proposal",
    "RaftSettings",
    "RaftStatus",
    "Refused",
    "TlsSource",
    "Unavailable",
]

CHANGE_SLACK_MS = 2000  # added to the Raft thread's own time limit for a membership change
TIMEOUT_SECONDS_COARSE = 1.0  # timeouts of at least this length are checked only every TIMEOUT_POLL_SECONDS
TIMEOUT_POLL_SECONDS = 0.1
STALL_MS_MAX = 5000  # with several voters, a member whose Raft loop has not run for this long reports no quorum


class Member:
    """Runs one member. `store` is the main thread's copy, and may briefly lag the log (see `read_barrier`)."""

    def __init__(
        self, settings: RaftSettings, peers: Sequence[Peer], tls: TlsSource, system: System | None = None
    ) -> None:
        """Takes the members' known addresses as `peers`, which may include this member.

        A future voter starts as a learner, which never campaigns, until `add_voter` is called on the leader. Only the
        first member of a new cluster has `settings.bootstrap`.
        """
        self.settings = settings
        self.store = Store()
        self._peers = [peer for peer in peers if peer.node_id != settings.node_id]
        self._tls = tls
        self._system = system or System()
        self._worker: Worker | None = None
        self._pending_tickets: set[Ticket] = set()
        self._status_waiters = trio.lowlevel.ParkingLot()  # tasks that wait for a status change
        self._request_waiters = trio.lowlevel.ParkingLot()  # `_expire_timeouts` waits here while there are no requests

    # ---- running ------------------------------------------------------------------------------

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Runs consensus until cancelled, then stops cleanly. Reports started once `store` is loaded.

        A fault does not raise: it is in `status().error`, and requests raise Unavailable.
        """
        store_loaded = trio.Event()
        token = trio.lowlevel.current_trio_token()

        def on_started() -> None:
            if not store_loaded.is_set():
                token.run_sync_soon(store_loaded.set, idempotent=True)

        handover = Handover(self.store, self.settings.handover_changes_max, self._notify)
        worker = self._worker = Worker(self.settings, self._peers, self._tls, self._system, handover, on_started)
        try:
            async with trio.open_nursery() as nursery:
                # `worker.stop` ends the thread, so its database is closed before this returns.
                nursery.start_soon(self._system.run_thread, worker.run)
                nursery.start_soon(self._expire_timeouts)
                try:
                    await store_loaded.wait()
                    task_status.started()
                    await trio.sleep_forever()
                finally:
                    worker.stop()
        finally:
            self._worker = None
            for ticket in self._pending_tickets:
                ticket.outcome = Ambiguous("this host's daemon is stopping")
                ticket.answered.set()
            self._notify()

    # ---- writing and reading ------------------------------------------------------------------

    async def propose(self, transaction: Transaction, timeout_s: float = 10.0) -> TransactionResult:
        """Commits a transaction on the leader, and returns once `store` reflects it.

        Nothing was changed if the result is not OK, or if it raises NotLeader or Unavailable. After Ambiguous the
        outcome is unknown: retry with the same request id.
        """
        level_problem = feature_level_problem(self.store, transaction)
        if level_problem:
            return TransactionResult(
                code=TransactionResult.INVALID, revision=self.store.revision, message=level_problem
            )
        command = transaction_command(transaction)
        if len(command) > self.settings.transaction_bytes_max:
            return TransactionResult(
                code=TransactionResult.INVALID,
                revision=self.store.revision,
                message=f"the change has {len(command)} bytes, "
                f"at most {self.settings.transaction_bytes_max} are allowed: make it smaller",
            )
        timeout_error = Ambiguous(f"not committed within {timeout_s:g} s: retry with the same request id")
        outcome = await self._request(lambda ticket: Propose(ticket, command), timeout_s, timeout_error)
        assert isinstance(outcome, TransactionResult)
        return outcome

    def propose_chain(self, transactions: Sequence[Transaction], timeout_s: float = 10.0) -> list[Proposal]:
        """Submits transactions that each depend on the earlier ones (raft/transaction.py), without waiting.

        Each proposal has its own outcome and must be closed. Raises Unavailable if consensus is not running.
        """
        if not transactions:
            return []
        timeout_error = Ambiguous(f"not committed within {timeout_s:g} s: retry with the same request id")
        tickets = self._new_tickets(len(transactions), timeout_s, timeout_error)
        self._send(ProposeChain(tickets, tuple(transactions)))
        return [Proposal(ticket, self._pending_tickets) for ticket in tickets]

    async def read_barrier(self, timeout_s: float = 10.0) -> None:
        """Waits until `store` reflects everything that was committed before the call.

        Raises NotLeader, or Unavailable if no majority confirms the leadership in time.
        """
        timeout_error = Unavailable(f"no majority of the voters confirmed within {timeout_s:g} s that this host leads")
        await self._request(ReadBarrier, timeout_s, timeout_error)

    # ---- membership ---------------------------------------------------------------------------

    async def add_voter(self, peer: Peer) -> None:
        """Promotes a running learner once it has caught up, or updates a voter's address.

        Raises NotLeader, Ambiguous, or Refused if the peer is unreachable or another change is in progress.
        """
        await self._request_change(lambda ticket: AddVoter(ticket, peer), CATCH_UP_MS_MAX)

    async def remove_voter(self, node_id: str) -> None:
        """Removes a voter. Raises NotLeader, or Refused for the leader itself or if no majority would be up."""
        await self._request_change(lambda ticket: RemoveVoter(ticket, node_id), CATCH_UP_MS_MAX)

    async def follow(self, peer: Peer, wanted: bool) -> None:
        """Starts or stops replicating to a non-voter, so that it learns the current state. Raises NotLeader."""
        await self._request_change(lambda ticket: Follow(ticket, peer, wanted), 0)

    async def transfer_leadership(self, node_id: str) -> None:
        """Asks another voter to lead, and waits until this one has stepped down. Raises NotLeader or Refused."""
        await self._request_change(lambda ticket: HandOver(ticket, node_id), HAND_OVER_MS_MAX)

    def update_peer_address(self, peer: Peer) -> None:
        """Records a member's address. Call it for every possible voter, because unknown nodes cannot connect."""
        self._peers = [other_peer for other_peer in self._peers if other_peer.node_id != peer.node_id] + [peer]
        if self._worker is not None and peer.node_id != self.settings.node_id:
            self._worker.set_address(peer)

    def moved(self, address: str) -> None:
        """Sets this member's new address, and announces it by reconnecting to the others."""
        if self._worker is not None:
            self._worker.moved(address)

    def forget_peer(self, node_id: str) -> None:
        """Stops accepting messages from a removed node, unless the log still gives it a vote."""
        self._peers = [peer for peer in self._peers if peer.node_id != node_id]
        if self._worker is not None:
            self._worker.forget_peer(node_id)

    # ---- status -------------------------------------------------------------------------------

    def may_be_deposed(self) -> bool:
        """Returns whether this leader has had no replies from a majority for longer than the configured limit.

        It can still be the leader then, because an overloaded member lengthens its timeouts (raft/slowness.py).
        """
        return self.status().majority_silent_s() > self.settings.leader_silence_ms_max / 1000

    def status(self) -> RaftStatus:
        if self._worker is None:
            return RaftStatus()
        state = self._worker.seen
        now = clock.monotonic_s()
        is_stalled = len(state.voters) > 1 and now - state.at > STALL_MS_MAX / 1000
        return RaftStatus(
            role=state.role,
            term=state.term,
            leader_id=state.leader_id,
            commit_index=state.commit_index,
            applied_revision=state.applied_revision,
            quorum=state.quorum and not is_stalled,
            voters=state.voters,
            peers=tuple(
                PeerStatus(
                    peer.node_id,
                    int((now - peer.heard_at) * 1000) if peer.heard_at else -1,
                    peer.lag_entries,
                    peer.connected,
                )
                for peer in state.peers
            ),
            last_leader_heard=state.leader_heard_at,
            lost_logs=state.lost_logs,
            error=state.error,
            disk_full=state.disk_full,
            damaged=state.damaged,
        )

    def stalled_s(self) -> float:
        """Returns the seconds since the Raft loop last ran, or 0 if it need not run (it stopped, or votes alone)."""
        if self._worker is None or len((state := self._worker.seen).voters) <= 1:
            return 0.0
        return clock.monotonic_s() - state.at

    def role_changes(self) -> AsyncIterator[RaftStatus]:
        """Yields the current status, and again whenever the role, term, leader, quorum, voters or error change.

        A slow reader sees only the newest status. The iterator never ends, and needs no cleanup.
        """
        return _RoleChanges(self.status, self._status_waiters)

    # ---- requests to the Raft thread ----------------------------------------------------------

    async def _request_change(self, make_request: Callable[[Ticket], Request], limit_ms: int) -> None:
        timeout_error = Ambiguous("the change did not end in time: look who votes and who leads, then try again")
        await self._request(make_request, (limit_ms + CHANGE_SLACK_MS) / 1000, timeout_error)

    async def _request(
        self, make_request: Callable[[Ticket], Request], timeout_s: float, timeout_error: NotServed
    ) -> TransactionResult | None:
        (ticket,) = self._new_tickets(1, timeout_s, timeout_error)
        try:
            self._send(make_request(ticket))
            if timeout_s >= TIMEOUT_SECONDS_COARSE:
                await ticket.answered.wait()
            elif timeout_s > 0:  # with a zero timeout, submit without waiting
                with trio.move_on_after(timeout_s):
                    await ticket.answered.wait()
        finally:
            self._pending_tickets.discard(ticket)
        if not ticket.answered.is_set():
            raise timeout_error
        return _ticket_outcome(ticket)

    def _new_tickets(self, count: int, timeout_s: float, timeout_error: NotServed) -> tuple[Ticket, ...]:
        worker = self._worker
        if worker is None or worker.seen.role == "stopped":
            error = worker.seen.error if worker is not None else ""
            raise Unavailable(f"consensus does not run on this host{': ' + error if error else ''}")
        if len(self._pending_tickets) >= 2 * self.settings.proposals_waiting_max:
            raise Unavailable(f"{len(self._pending_tickets)} requests wait already: try again in a moment")
        deadline = trio.current_time() + timeout_s
        tickets = tuple(Ticket(deadline, timeout_error) for _ in range(count))
        self._pending_tickets.update(tickets)
        self._request_waiters.unpark_all()
        return tickets

    def _send(self, request: AnyRequest) -> None:
        assert self._worker is not None  # `_new_tickets` has just checked it, with no checkpoint since
        self._worker.requests.append(request)
        self._worker.wake()

    async def _expire_timeouts(self) -> None:
        """Expires long timeouts in batches, because a timer per request would double the cost of a request here."""
        while True:
            while not self._pending_tickets:
                await self._request_waiters.park()
            await trio.sleep(TIMEOUT_POLL_SECONDS)
            now = trio.current_time()
            for ticket in self._pending_tickets:
                if ticket.deadline <= now and not ticket.answered.is_set():
                    ticket.outcome = ticket.late
                    ticket.answered.set()

    def _notify(self) -> None:
        """Wakes the tasks that watch the status, and fails the waiting requests if consensus has stopped."""
        worker = self._worker
        if worker is not None and worker.seen.role == "stopped" and worker.seen.error:
            for ticket in self._pending_tickets:
                if not ticket.answered.is_set():
                    ticket.outcome = Ambiguous(f"consensus stopped on this host: {worker.seen.error}")
                    ticket.answered.set()
        self._status_waiters.unpark_all()


class Proposal:
    """Tracks a transaction submitted by `Member.propose_chain`."""

    def __init__(self, ticket: Ticket, waiting: set[Ticket]) -> None:
        self._ticket = ticket
        self._pending_tickets = waiting

    async def result(self) -> TransactionResult:
        """Waits for the result. Raises NotLeader, Unavailable or Ambiguous, like `Member.propose`."""
        await self._ticket.answered.wait()
        outcome = _ticket_outcome(self._ticket)
        assert isinstance(outcome, TransactionResult)
        return outcome

    def close(self) -> None:
        """Stops tracking the proposal. Safe to repeat."""
        self._pending_tickets.discard(self._ticket)


def _ticket_outcome(ticket: Ticket) -> TransactionResult | None:
    if isinstance(ticket.outcome, NotServed):
        raise ticket.outcome
    return ticket.outcome


class _RoleChanges:
    def __init__(self, status: Callable[[], RaftStatus], waiters: trio.lowlevel.ParkingLot) -> None:
        self._status = status
        self._status_waiters = waiters
        self._last_summary: tuple[object, ...] | None = None

    def __aiter__(self) -> _RoleChanges:
        return self

    async def __anext__(self) -> RaftStatus:
        await trio.lowlevel.checkpoint()
        while (status := self._status()).summary() == self._last_summary:
            await self._status_waiters.park()
        self._last_summary = status.summary()
        return status
