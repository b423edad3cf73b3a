"""Runs the Raft thread: one trio loop that owns a driver, its database and its connections.

It is woken by messages, requests and timers, never by polling. A fault of the disk or of the state stops
the member until the daemon is started again; a full disk or an unforeseen exception rebuilds the driver
from disk, as a restart would, after a bounded pause.

A "driver" (raft/driver.py) holds a member's Raft state and runs its "turns": iterations of the Raft loop, each of which
handles the queued input, writes to disk and sends. `Worker.seen` is the member's latest status, which the main thread
reads. `Handover.ship` passes changes and answers to the main thread, and wakes it.
"""

from __future__ import annotations

import logging
import random
import sqlite3
from collections import deque
from collections.abc import Callable, Collection
from contextlib import closing
from dataclasses import dataclass, replace
from typing import Any

import trio

from proto.process import clock
from proto.process.backoff import Backoff
from raft.database import FILE_NAME
from raft.driver import NEVER, Driver, Turn
from raft.errors import DiskFull, MemberFault, NotWritten, StateDamaged
from raft.handover import Handover
from raft.link import TlsSource
from raft.progress_mark import ProgressMark
from raft.readiness import Readiness
from raft.requests import AnyRequest
from raft.settings import Peer, RaftSettings
from raft.status import Role
from raft.store import Store
from raft.system import System
from raft.transport import Transport
from raft.turns import Turns
from raft.watch import ChangeBatch

log = logging.getLogger(__name__)

RESTART_MS_MIN = 500
RESTART_MS_MAX = 10_000
SEEN_MS = 20  # maximum lag of `seen`, except for roles, terms and voters
BUSY_MS = 3  # how long to poll for more input after a leader's turn, or a turn with changes or answers
STABLE_RUN_MS = 60_000  # a driver that ran longer than this resets the restart backoff


@dataclass(frozen=True)
class PeerState:
    """Describes another member, with times as clock.monotonic_s() gives them."""

    node_id: str
    heard_at: float  # 0: never
    lag_entries: int  # -1 where this member does not lead
    connected: bool


@dataclass(frozen=True)
class MemberState:
    """Describes the member after a turn. RaftStatus is built from it."""

    at: float = 0.0
    role: Role = "stopped"
    term: int = 0
    leader_id: str | None = None
    commit_index: int = 0
    applied_revision: int = 0
    quorum: bool = False
    voters: tuple[str, ...] = ()
    peers: tuple[PeerState, ...] = ()
    leader_heard_at: float = 0.0
    lost_logs: tuple[str, ...] = ()
    error: str = ""
    disk_full: bool = False
    damaged: bool = False

    def summary(self) -> tuple[object, ...]:
        """Returns the fields whose changes are reported to the main thread at once."""
        return (self.role, self.term, self.leader_id, self.quorum, self.voters, self.error)


@dataclass(frozen=True)
class _StopReason:
    """Says why a driver stopped, and whether it may be restarted."""

    reason: str
    final: bool
    disk_full: bool = False
    damaged: bool = False


def _stop_reason_of(fault: MemberFault) -> _StopReason:
    final = not isinstance(fault, NotWritten)
    return _StopReason(str(fault), final, isinstance(fault, DiskFull), isinstance(fault, StateDamaged))


class Worker:
    """Runs the Raft thread. `System.run_thread` calls `run`; the other public methods are for the main thread."""

    def __init__(
        self,
        settings: RaftSettings,
        peers: Collection[Peer],
        tls: TlsSource,
        system: System,
        handover: Handover,
        started: Callable[[], None],
    ) -> None:
        """Takes `started`, which is called in the Raft thread once the state is loaded or has failed to load."""
        self.seen = MemberState()
        self.requests: deque[AnyRequest] = deque()  # the main thread appends, then calls `wake`
        self._wake_pending = False  # a wake-up for requests is pending
        self._waker = system.waker()
        self._system = system
        self._busy_until = self._turn_due = 0.0
        self._settings = settings
        self._peers = {peer.node_id: peer for peer in peers}
        self._tls = tls
        self._handover = handover
        self._on_started = started
        self._token: trio.lowlevel.TrioToken | None = None
        self._scheduler: Turns | None = None
        self._published_voters: frozenset[str] = frozenset()  # the voters when `seen` was last updated
        self._pending_batches: list[ChangeBatch] = []  # applied, but not yet passed to the main thread
        self._publish_due = NEVER  # when to refresh `seen` and pass on the pending changes
        self._stopping = trio.Event()
        self._stop_requested = False
        self._transport: Transport | None = None
        self._members: tuple[Peer, ...] = ()
        self._maintain_reserve: Callable[[float], None] = lambda now_s: None  # sets disk space aside
        self._progress_mark = ProgressMark(settings.state_folder / FILE_NAME)

    # ---- from the main thread -----------------------------------------------------------------

    def wake(self) -> None:
        """Wakes the Raft thread to handle new requests."""
        if not self._wake_pending:
            self._wake_pending = True
            self._waker.trigger()

    def stop(self) -> None:
        """Ends `run`; safe before it began."""
        self._stop_requested = True  # `run` checks this, in case it had not stored its trio token yet
        self._call_soon(self._stopping.set)

    def set_address(self, peer: Peer) -> None:
        """Updates a peer's address."""
        if self._token is None:
            self._peers[peer.node_id] = peer
        self._call_soon(self._update_address, peer)

    def moved(self, address: str) -> None:
        """Updates this member's advertised address."""
        self._call_soon(self._update_own_address, address)

    def forget_peer(self, node_id: str) -> None:
        """Forgets a member that was removed."""
        if self._token is None:
            self._peers.pop(node_id, None)
        self._call_soon(self._drop_peer, node_id)

    def _call_soon(self, function: Callable[..., Any], *arguments: Any) -> None:
        if self._token is not None:
            try:
                self._token.run_sync_soon(function, *arguments)
            except trio.RunFinishedError:
                log.debug("the raft thread has ended already")

    # ---- the thread ---------------------------------------------------------------------------

    async def run(self) -> None:
        """Runs until `stop`."""
        self._token = trio.lowlevel.current_trio_token()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._run_drivers)
            if not self._stop_requested:
                await self._stopping.wait()
            nursery.cancel_scope.cancel()

    def _trigger_turn(self) -> None:
        if self._scheduler is not None:
            self._scheduler.trigger()

    def _on_wake(self) -> bool:
        self._waker.clear()
        self._trigger_turn()
        return True

    def _update_address(self, peer: Peer) -> None:
        self._peers[peer.node_id] = peer
        if self._transport is not None:
            self._transport.set_address(peer)

    def _update_own_address(self, address: str) -> None:
        self._settings = replace(self._settings, advertise_address=address)
        if self._transport is not None:
            self._transport.moved(address)

    def _drop_peer(self, node_id: str) -> None:
        self._peers.pop(node_id, None)
        if self._transport is not None:
            self._transport.forget(node_id)

    async def _run_drivers(self) -> None:
        backoff = Backoff(RESTART_MS_MIN, RESTART_MS_MAX)
        while True:
            started_at = clock.monotonic_s()
            stop_reason = await self._run_driver()
            self.seen = MemberState(
                at=clock.monotonic_s(),
                error=stop_reason.reason,
                disk_full=stop_reason.disk_full,
                damaged=stop_reason.damaged,
            )
            self._handover.ship(Store(), (), ())
            self._on_started()
            if stop_reason.final:
                log.critical("this host takes no part in consensus any more: %s", stop_reason.reason)
                await trio.sleep_forever()
            log.error("consensus starts again from disk: %s", stop_reason.reason)
            if clock.monotonic_s() - started_at > STABLE_RUN_MS / 1000:
                backoff.reset()
            await trio.sleep(backoff.next() / 1000)

    async def _run_driver(self) -> _StopReason:
        """Loads the state and runs one driver until it stops."""
        database: sqlite3.Connection | None = None
        try:
            database = self._system.open_database(self._settings.state_folder / FILE_NAME)
            self._maintain_reserve = self._system.reserve(database, self._settings.state_folder / FILE_NAME)
            driver = Driver(self._settings, database, clock.monotonic_s(), random.random)
            self._progress_mark.check(driver.journal)
            with closing(self._system.readiness()) as readiness:
                return await self._run_with_transport(driver, readiness)
        except MemberFault as fault:
            return _stop_reason_of(fault)
        except Exception as error:
            log.exception("an unforeseen error in consensus")
            return _StopReason(f"an unforeseen error: {error!r}", final=False)
        finally:
            self._transport = None
            if database is not None:
                database.close()

    async def _run_with_transport(self, driver: Driver, readiness: Readiness) -> _StopReason:
        stop_reason = _StopReason("it ended without a reason", final=False)
        async with trio.open_nursery() as nursery:
            transport = Transport(
                self._settings, self._tls, self._system, self._peers.values(), self._trigger_turn, readiness
            )
            try:
                await nursery.start(transport.run)
            except OSError as error:
                settings = self._settings
                return _StopReason(
                    f"cannot listen on {settings.listen_address} port {settings.port} for raft: {error}",
                    final=False,
                )
            self._transport = transport
            self._members = ()
            nursery.start_soon(readiness.run, lambda: min(self._busy_until, self._turn_due))
            nursery.start_soon(readiness.serve, self._waker.fileno(), self._on_wake)
            self._handover.ship(driver.store, (), (), whole=True)
            try:
                stop_reason = await self._run_turns(driver, transport)
            finally:
                nursery.cancel_scope.cancel()
        return stop_reason

    async def _run_turns(self, driver: Driver, transport: Transport) -> _StopReason:
        is_driver_usable = True
        try:
            await self._turn_forever(driver, transport)
        except Exception as error:
            is_driver_usable = False
            if isinstance(error, MemberFault):
                return _stop_reason_of(error)
            raise
        finally:
            self._handover.ship(driver.store, self._pending_batches, driver.close(write=is_driver_usable))
            self._pending_batches = []
            self._publish_due = NEVER
        return _StopReason("it ended without a reason", final=False)

    async def _turn_forever(self, driver: Driver, transport: Transport) -> None:
        def pause() -> float:
            now = clock.monotonic_s()
            has_input = self.requests or transport.inbox or transport.events
            self._turn_due = now if has_input else min(driver.wake_at(now), self._publish_due)
            return self._turn_due - now

        self._scheduler = Turns(lambda: self._run_turn(driver, transport), pause)
        try:
            await self._scheduler.run()
        finally:
            self._scheduler = None

    def _run_turn(self, driver: Driver, transport: Transport) -> None:
        now = clock.monotonic_s()
        messages_only = not transport.events
        while transport.events:
            driver.connected(*transport.events.popleft())
        for sender, message in transport.take_inbox():
            driver.deliver(sender, message, now)
        self._wake_pending = False  # reset before reading the queue, so that no request is missed
        while self.requests:
            messages_only = False
            driver.request(self.requests.popleft())
        if messages_only and self._publish_due > now and driver.idle(now) and self._state_is_fresh(driver, now):
            return  # typically a slower follower's reply, which arrives for every change
        turn = driver.turn(now, transport.send_all)
        if turn.batches or turn.answers or driver.consensus.leads:
            self._busy_until = now + BUSY_MS / 1000
        members = driver.journal.membership + tuple(driver.consensus.learners.values())
        if members != self._members:
            self._members = members
            transport.set_members(members)
        self._publish(driver, transport, turn, now)
        self._progress_mark.note(driver.journal, now)
        self._maintain_reserve(now)
        driver.consensus.note_turn(min(now, self._turn_due), clock.monotonic_s())

    def _publish(self, driver: Driver, transport: Transport, turn: Turn, now: float) -> None:
        self._pending_batches += turn.batches
        # No request waits for a follower's changes, so they need not wake the main thread each time.
        is_urgent = turn.restored or turn.answers or (turn.batches and driver.consensus.leads)
        status_fresh = self._state_is_fresh(driver, now)
        if status_fresh and (is_urgent or self._pending_batches):
            self._publish_due = self.seen.at + SEEN_MS / 1000
        if status_fresh and not is_urgent:
            return
        previous_state = self.seen
        if not status_fresh:
            self.seen = _member_state(driver, transport, now)
            self._published_voters = driver.consensus.voters
            self._publish_due = NEVER
        if is_urgent or self._pending_batches or previous_state.summary() != self.seen.summary():
            self._handover.ship(driver.store, self._pending_batches, turn.answers, whole=turn.restored)
            self._pending_batches = []
        if not status_fresh:
            self._on_started()

    def _state_is_fresh(self, driver: Driver, now: float) -> bool:
        """Returns whether `seen` is recent and accurate enough that this turn need not rebuild it."""
        state = self.seen
        consensus = driver.consensus
        return (
            now < state.at + SEEN_MS / 1000  # the same sum as `_publish_due`, so that both round alike
            and state.quorum
            and state.term == consensus.algorithm.term()
            and state.role == consensus.role()
            and state.leader_id == consensus.algorithm.leader_id()
            and self._published_voters is consensus.voters
        )


def _member_state(driver: Driver, transport: Transport, now: float) -> MemberState:
    consensus = driver.consensus
    journal = driver.journal
    algorithm = consensus.algorithm
    leads = consensus.leads
    other_members = sorted((consensus.voters | consensus.learners.keys()) - {algorithm.selfNode.id})
    return MemberState(
        at=now,
        role=consensus.role(),
        term=algorithm.term(),
        leader_id=algorithm.leader_id(),
        commit_index=algorithm.commit_index(),
        applied_revision=driver.store.revision,
        quorum=consensus.quorum(now),
        voters=tuple(sorted(consensus.voters)),
        peers=tuple(
            PeerState(
                member,
                consensus.heard_at.get(member, 0.0),
                journal.last_index - algorithm.match_index(member) if leads else -1,
                transport.is_up(member),
            )
            for member in other_members
        ),
        lost_logs=tuple(sorted(consensus.lost_logs)) if leads else (),
        leader_heard_at=now if leads else max(consensus.leader_heard_at, 0.0),
    )
