"""Maintains a host's one session with the leader: finds the leader, sends reports, and receives assignments.

The session ends on any error, and as soon as this host learns of another leader. It is then reopened, forever, with a
bounded wait between tries: a host without its cluster has nothing else to do.

Reports travel on a gRPC stream. Heartbeats travel as UDP datagrams (*pulses* in the protocol), or on the stream if
those go unanswered.

Hosts avoid adding load to a slow leader. A host has at most one report with changes and one heartbeat in flight on the
stream. It keeps its session with a *silent* (unresponsive) leader, and asks other hosts whether another one leads. Its
timeouts and its heartbeat interval grow with the size of the cluster.
"""

from __future__ import annotations

import logging
import math
import random
from collections import deque
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import Protocol

import grpc
import trio

from daemon.agent.session.datagram_path import WAIT_HEARTBEATS, DatagramPath
from daemon.agent.session.leader_search import Leader, LeaderSearch
from daemon.agent.session.transport import BROKEN, Transport
from daemon.node.errors import Refused
from daemon.node.rpc import heartbeats
from daemon.node.rpc.errors import is_removal, refusal_code
from daemon.node.rpc.peers import Peers
from proto.host_pb2 import FindLeaderReply, FindLeaderRequest, HostInstruction, HostReport
from proto.process import ticker
from proto.process.backoff import Backoff, delay_after
from proto.process.grpc_trio import call
from proto.rules.metadata import COPY_OF_HOST

logger = logging.getLogger(__name__)

FIND_WAIT_S = 1.0  # how long to wait for hosts to name the leader, before asking further ones
FIND_CALL_RETRIES = 8  # the timeout of a FindLeader call, as a multiple of the longest retry pause
RETRY_S_MIN = 0.05
RETRY_S_USUAL = 1.0  # the longest pause in a small cluster
RETRY_S_MAX = 8.0  # the longest pause in any cluster
RETRIES_PER_SECOND = 10  # target rate of reconnection attempts, for all hosts together
RETRY_HEARTBEATS_MAX = 2  # the longest retry pause in a large cluster, in heartbeats
CONNECT_HEARTBEATS_MAX = 6  # the connection timeout in a large cluster, in heartbeats
SENT_TIMES_MAX = 1_000
REPORT_INTERVAL_S_MIN = 0.02  # changes that come closer together are sent in one report
MOVED = "this host has another address now"
SILENT = "the leader is silent"
PATIENCE_S_MAX = 60.0  # how long the session with a silent leader is kept
ANSWER_HEARTBEATS_MAX = 8  # how long to wait for the answer to a datagram, in heartbeats


class SessionHost(Protocol):
    """Defines what the session needs from its host."""

    def first_report(self) -> HostReport:
        """Returns everything that the leader must know at the start of a session."""

    def address(self) -> str:
        """Returns the address at which other hosts currently reach this one."""

    def next_report(self) -> HostReport:
        """Returns the changes since the previous report.

        It always has the revision that the host's network has applied.
        """

    async def wait_report(self) -> None:
        """Returns when there is something new to report."""

    async def instructed(self, instruction: HostInstruction) -> None:
        """Applies an instruction from the leader."""

    def acknowledged(self, sent_s: float, leader_unix_ms: int) -> None:
        """Records that the leader received the report sent at `sent_s` (trio's clock). `leader_unix_ms` is a later
        reading of the leader's clock, or 0 if it sent none."""

    def removed(self) -> None:
        """Signals that this host was removed from the cluster."""


@dataclass
class _Session:
    transport: Transport
    nursery: trio.Nursery
    heard_s: float = field(default_factory=trio.current_time)  # when the leader's last message arrived
    silence: trio.CancelScope = field(default_factory=trio.CancelScope)  # expires when the leader falls silent
    heard_again: trio.CancelScope = field(default_factory=trio.CancelScope)  # ends the search for another leader
    heartbeat_sequence: int = 0  # of the unacknowledged heartbeat on the stream, or 0
    answer_took_s: float = 0.0  # round-trip time on the stream, or 0 if nothing was answered since the last report
    acknowledged_s: float = -math.inf  # when the newest acknowledged heartbeat or report was sent
    opened_s: float = math.inf
    sequence: int = 0  # of the last report
    # (sequence, send time) of each unacknowledged report
    sent_s: deque[tuple[int, float]] = field(default_factory=lambda: deque(maxlen=SENT_TIMES_MAX))
    changes_sequence: int = 0  # of the last report that carried changes
    committed: trio.Event = field(default_factory=trio.Event)  # set when that report is committed
    assigned_heartbeat_ms: int = 0  # the leader's interval, or 0 if it is not longer than configured
    # cancelled when the interval is shortened, to send the next heartbeat early
    shortened: trio.CancelScope = field(default_factory=trio.CancelScope)
    instruction_count: int = 0
    datagram_key: bytes = field(default=b"", repr=False)  # signs heartbeat datagrams
    datagram_number: int = 0
    datagrams: DatagramPath = field(default_factory=DatagramPath)


class LeaderConnection:
    """Keeps a session open; `connected` says whether the leader currently answers in it."""

    def __init__(
        self,
        host: SessionHost,
        node_id: str,
        peers: Peers,
        open_transport: Callable[[Leader], Transport],
        known_leader: Callable[[], Leader | None],
        candidates: Callable[[], list[Leader]],
        leader_changed: Callable[[], Awaitable[None]],
        heartbeat_ms: int,
        silence_ms_max: int,
        host_count: Callable[[], int] = lambda: 0,
        relay_heard: Callable[[str], None] = lambda _node_id: None,
    ) -> None:
        """`known_leader` comes from this host's own Raft node. `candidates` returns other hosts to ask, best first.

        `host_count` sets the heartbeat interval until a leader assigns one. `relay_heard` is called with the id of the
        host that relays traffic between sites, as reported in the reply to FindLeader.
        """
        self.connected = False
        self.leader: Leader | None = None
        self.error = "not connected yet"
        self._run_scope = trio.CancelScope()
        self.is_copy = False  # the leader says that another machine has this host's key
        self._host = host
        self._node_id = node_id
        self._peers = peers
        self._open_transport = open_transport
        self._scope = trio.CancelScope()  # of the session
        self._known_leader = known_leader
        self._candidates = candidates
        self._leader_changed = leader_changed
        self._host_count = host_count
        self._relay_heard = relay_heard
        self._configured_ms = heartbeat_ms
        self._configured_silence_ms_max = silence_ms_max
        self._long_heartbeat_ms = 0  # the heartbeat interval if it is longer than configured, else 0
        self._heartbeat_assigned = False
        self._search: LeaderSearch  # set at the start of `run`
        self._leader_timed_out = False  # whether the last session ended because the leader was silent
        self._successor: Leader | None = None  # named by another host while the leader was silent

    @property
    def _heartbeat_s(self) -> float:
        return (self._long_heartbeat_ms or self._configured_ms) / 1000

    @property
    def _silence_s_max(self) -> float:
        return max(self._configured_silence_ms_max, heartbeats.SILENCE_HEARTBEATS_MAX * self._long_heartbeat_ms) / 1000

    @property
    def _retry_s_max(self) -> float:
        return min(max(self._host_count() / RETRIES_PER_SECOND, RETRY_S_USUAL), RETRY_S_MAX)

    def _if_longer_than_configured(self, heartbeat_ms: int) -> int:
        return heartbeat_ms if heartbeat_ms > self._configured_ms else 0

    async def run(self) -> None:
        """Runs sessions, one after the other, until cancelled or stopped."""
        with self._run_scope:
            async with trio.open_nursery() as nursery:
                self._search = LeaderSearch(nursery, self._ask_for_leader)
                await self._run_sessions()

    def stop(self) -> None:
        self._run_scope.cancel()

    async def _run_sessions(self) -> None:
        failures = 0
        while True:
            if not self._heartbeat_assigned:
                self._long_heartbeat_ms = self._if_longer_than_configured(
                    heartbeats.lengthened_heartbeat_ms(self._host_count())
                )
            leader = self._known_leader() or self._successor or await self._find()
            self._leader_timed_out = False
            self._successor = None
            was_stable = leader is not None and await self._session(leader)
            failures = 0 if was_stable else failures + 1
            if leader is not None and self._long_heartbeat_ms:
                await self._peers.forget_unconnected(leader.node_id)
            with trio.move_on_after(self._retry_s(failures)):
                await self._leader_changed()

    def _retry_s(self, failures: int) -> float:
        """Returns the delay before the next session.

        It is random, since all hosts lose their leader at once. The first delay after a leader fell silent is short:
        hosts detect the silence at different times anyway, and have little time left before they count as down.
        """
        if self._long_heartbeat_ms and (failures or not self._leader_timed_out):
            min_s = RETRY_S_MIN
            max_s = self._heartbeat_s * min(max(failures - 1, 1), RETRY_HEARTBEATS_MAX)
        else:
            max_s = delay_after(failures + 1, RETRY_S_MIN, self._retry_s_max)
            min_s = max_s / 2
        return random.uniform(min_s, max_s)  # noqa: S311

    def moved(self) -> None:
        """Ends the session because this host's address has changed; the next session reports the new one."""
        self.error = MOVED
        self._scope.cancel()

    async def _find(self) -> Leader | None:
        if (leader := await self._ask_all(self._candidates())) is None:
            self.error = "no host that can be reached knows of a leader"
        return leader

    async def _ask_all(self, candidates: list[Leader]) -> Leader | None:
        if self._retry_s_max == RETRY_S_USUAL and not self._long_heartbeat_ms:
            return await self._search.ask_at_once(candidates, FIND_WAIT_S)
        return await self._search.ask_in_turn(candidates, max(FIND_WAIT_S, self._long_heartbeat_ms / 2000), self.leader)

    def _prepare_channel(self, peer: Leader) -> None:
        """Allows more time for the connection handshake in a large cluster.

        All hosts connect at once there, and repeating handshakes that timed out would add to the load.
        """
        if self._long_heartbeat_ms:
            self._peers.channel(
                peer.node_id, peer.address, peer.api_port, CONNECT_HEARTBEATS_MAX * self._long_heartbeat_ms
            )

    async def _ask_for_leader(self, candidate: Leader) -> Leader | None:
        self._prepare_channel(candidate)
        stub = self._peers.host(candidate.node_id, candidate.address, candidate.api_port)
        timeout_s = FIND_CALL_RETRIES * self._retry_s_max
        try:
            reply: FindLeaderReply = await call(
                stub.FindLeader(FindLeaderRequest(), timeout=timeout_s)  # type: ignore[arg-type]
            )
        except grpc.aio.AioRpcError as error:
            self._check_removed(error)
            if self._long_heartbeat_ms:
                await self._peers.forget_unconnected(candidate.node_id)
            return None
        if not reply.node_id:
            return None
        self._relay_heard(reply.relay_node_id)
        return Leader(reply.node_id, reply.address, reply.api_port)

    async def _session(self, leader: Leader) -> bool:
        """Runs one session, and returns whether it lasted long enough to end the back-off."""
        self.leader = leader
        if leader.node_id != self._node_id:
            self._prepare_channel(leader)
        transport = self._open_transport(leader)
        try:
            async with trio.open_nursery() as nursery:
                self._scope = nursery.cancel_scope
                session = _Session(transport, nursery)
                nursery.start_soon(self._watch_silence, session, leader)
                nursery.start_soon(session.transport.run)
                nursery.start_soon(self._end_with_leadership, leader, nursery.cancel_scope)
                nursery.start_soon(self._send, session, nursery.cancel_scope)
                await self._receive(session)
                nursery.cancel_scope.cancel()
        except* BROKEN as group:
            self._record_error(group.exceptions[0])
        finally:
            self.connected = False
        return trio.current_time() - session.opened_s >= self._retry_s_max - RETRY_S_USUAL

    def _record_error(self, error: BaseException) -> None:
        self.error = (error.details() or error.code().name) if isinstance(error, grpc.aio.AioRpcError) else str(error)
        if isinstance(error, grpc.aio.AioRpcError | Refused):
            self._check_removed(error)
            self.is_copy |= refusal_code(error) == COPY_OF_HOST
        logger.info("session with the leader ended: %s", self.error)

    def _check_removed(self, error: grpc.aio.AioRpcError | Refused) -> None:
        if is_removal(error):
            self._host.removed()

    async def _end_with_leadership(self, leader: Leader, scope: trio.CancelScope) -> None:
        while True:
            await self._leader_changed()
            current = self._known_leader()
            if current is not None and current != leader:
                moved = current.node_id == leader.node_id
                self.error = "the leader has another address now" if moved else "another host leads now"
                scope.cancel()

    async def _receive(self, session: _Session) -> None:
        while (instruction := await session.transport.read()) is not None:
            self._note_heartbeat(session, instruction)
            self._note_leader_contact(session)
            session.instruction_count += 1
            session.datagram_key = instruction.pulse_key or session.datagram_key
            self._note_acknowledged(session, instruction)
            await self._host.instructed(instruction)
        self.error = "the leader ended the session"

    def _note_leader_contact(self, session: _Session) -> None:
        session.heard_s = trio.current_time()
        session.opened_s = min(session.opened_s, session.heard_s)
        session.silence.deadline = session.heard_s + self._silence_s_max
        session.heard_again.cancel()
        self._search.forget()
        self.connected = True
        self.error = ""
        self.is_copy = False

    async def _watch_silence(self, session: _Session, leader: Leader) -> None:
        """Ends the session with a silent leader once another leader is known, or after `PATIENCE_S_MAX`.

        If datagrams are blocked, it ends the session as soon as the leader falls silent.
        """
        while not self._leader_timed_out:
            with trio.move_on_at(session.heard_s + self._silence_s_max) as session.silence:
                await trio.sleep_forever()
            if trio.current_time() < session.heard_s + self._silence_s_max:
                continue
            self.connected = False
            self.error = SILENT
            with trio.CancelScope() as session.heard_again:
                # without datagrams, a stuck stream cannot be distinguished from a slow leader
                if not session.datagrams.is_blocked:
                    with trio.move_on_after(PATIENCE_S_MAX):
                        await self._wait_for_successor(leader)
                self._leader_timed_out = True
        logger.info("session with the leader ended: it is silent")
        session.nursery.cancel_scope.cancel()

    async def _wait_for_successor(self, leader: Leader) -> None:
        """Returns when another host names another leader, or another address of this one."""
        pauses = Backoff(max(RETRY_S_USUAL / 4, self._long_heartbeat_ms / 2000), self._retry_s_max)
        while True:
            others = [candidate for candidate in self._candidates() if candidate != leader]
            named_leader = self._known_leader() or await self._ask_all(others)
            if named_leader not in (None, leader):
                self._successor = named_leader
                return
            await trio.sleep(pauses.next())

    def _note_heartbeat(self, session: _Session, instruction: HostInstruction) -> None:
        """Applies a shorter heartbeat interval at once, and a longer one from the report that confirms it."""
        self._heartbeat_assigned = True
        session.assigned_heartbeat_ms = self._if_longer_than_configured(instruction.heartbeat_ms)
        if session.assigned_heartbeat_ms < self._long_heartbeat_ms:
            self._long_heartbeat_ms = session.assigned_heartbeat_ms
            session.shortened.cancel()

    def _note_acknowledged(self, session: _Session, instruction: HostInstruction) -> None:
        if instruction.acknowledged_sequence >= session.changes_sequence and not instruction.committing:
            session.committed.set()
        sent_s = None
        while session.sent_s and session.sent_s[0][0] <= instruction.acknowledged_sequence:
            sent_s = session.sent_s.popleft()[1]
        if sent_s is None:
            return
        self._acknowledge(session, sent_s, instruction.leader_unix_ms)
        session.answer_took_s = trio.current_time() - sent_s
        if 0 < session.heartbeat_sequence <= instruction.acknowledged_sequence:
            session.heartbeat_sequence = 0
            session.datagrams.note_stream_answer(trio.current_time())

    async def _send(self, session: _Session, scope: trio.CancelScope) -> None:
        report = self._host.first_report()
        report.heartbeat_ms = self._long_heartbeat_ms
        address = report.address
        heartbeat = HostReport()
        while True:
            try:
                if report != heartbeat:
                    session.changes_sequence = session.sequence + 1
                    session.committed = trio.Event()
                    heartbeat = HostReport(network_revision=report.network_revision, heartbeat_ms=report.heartbeat_ms)
                    await self._write(session, report)
                elif not await self._send_datagram(session) and not session.heartbeat_sequence:
                    session.heartbeat_sequence = session.sequence + 1
                    await self._write(session, report)
            except BROKEN:
                return  # the stream has ended; the reader learns why
            report = await self._next_report(session, heartbeat)
            if self._host.address() != address:
                # The existing connection is bound to the old address.
                self.error = MOVED
                await self._peers.forget(self.leader.node_id if self.leader else "")
                scope.cancel()
                return

    async def _write(self, session: _Session, report: HostReport) -> None:
        now_s = trio.current_time()
        report.sequence = session.sequence = session.sequence + 1
        session.sent_s.append((session.sequence, now_s))
        report.kept_waiting = max(session.answer_took_s, now_s - session.sent_s[0][1]) >= self._heartbeat_s
        session.answer_took_s = 0.0
        await session.transport.write(report)

    async def _next_report(self, session: _Session, heartbeat: HostReport) -> HostReport:
        """Returns a report once there are changes and the previous ones are committed, or at the next heartbeat."""
        now_s = trio.current_time()
        next_heartbeat_s = ticker.next_tick(self._heartbeat_s)
        with trio.move_on_at(now_s + self._heartbeat_s) as session.shortened:
            await session.committed.wait()
            session.shortened.deadline = next_heartbeat_s
            await self._host.wait_report()
            await trio.sleep_until(now_s + REPORT_INTERVAL_S_MIN)
        if session.committed.is_set():
            report = self._host.next_report()
            self._long_heartbeat_ms = session.assigned_heartbeat_ms
        else:
            report = HostReport(network_revision=heartbeat.network_revision)
        report.heartbeat_ms = self._long_heartbeat_ms
        return report

    async def _send_datagram(self, session: _Session) -> bool:
        """Sends a heartbeat datagram, and returns whether that takes the place of one on the stream."""
        path = session.datagrams
        if not session.datagram_key or trio.current_time() < path.paused_until_s:
            return False
        instruction_count = session.instruction_count
        all_reports_acknowledged = not session.sent_s
        with trio.move_on_after(self._heartbeat_s * WAIT_HEARTBEATS):
            session.nursery.start_soon(self._exchange_datagrams, session, answered := trio.Event())
            await answered.wait()
        if answered.is_set() or path.expects_late_answer(trio.current_time(), self._heartbeat_s):
            return True
        # A leader before 0.18.0 ignores a datagram while a message is in flight on the stream, so that is not a miss.
        if all_reports_acknowledged and session.instruction_count == instruction_count:
            path.note_missed()
        return False

    async def _exchange_datagrams(self, session: _Session, answered: trio.Event) -> None:
        sent_s = trio.current_time()
        session.datagram_number += 1
        datagram = heartbeats.HeartbeatDatagram(session.datagram_number, session.sequence, session.instruction_count)
        data = heartbeats.write_heartbeat(session.datagram_key, self._node_id, datagram)
        reply = await session.transport.send_heartbeat(data, self._heartbeat_s * ANSWER_HEARTBEATS_MAX)
        answer = heartbeats.read_answer(session.datagram_key, reply or b"")
        if answer == heartbeats.STUCK:
            self._leader_timed_out = True
            raise ConnectionAbortedError("the stream to the leader is stuck")
        if answer is None or (answer.number != datagram.number and answer != heartbeats.NO_MAJORITY):
            return
        answered.set()
        session.datagrams.note_answer(sent_s, trio.current_time(), self._heartbeat_s)
        if answer == heartbeats.NO_MAJORITY:
            return
        self._note_leader_contact(session)
        self._acknowledge(session, sent_s, answer.leader_unix_ms)
        if session.instruction_count == datagram.instruction_count:  # else the stream has delivered something newer
            await self._host.instructed(HostInstruction(cluster_network_revision=answer.cluster_network_revision))

    def _acknowledge(self, session: _Session, sent_s: float, leader_unix_ms: int) -> None:
        """Passes an acknowledgement to the host, unless that of a later report has already arrived."""
        if sent_s >= session.acknowledged_s:
            session.acknowledged_s = sent_s
            self._host.acknowledged(sent_s, leader_unix_ms)
