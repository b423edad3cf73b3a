"""A host's one session with the leader: finds who leads, sends reports, takes in assignments.

The session ends on silence, on any error, and as soon as this host knows of another leader; then it is
opened anew, forever, with a bounded wait between tries: a host without its cluster has nothing else to do.
"""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import Protocol

import grpc
import trio

from daemon.agent.session.lines import BROKEN, Line
from daemon.errors import Refused
from daemon.rpc import pulses
from daemon.rpc.errors import is_removal
from daemon.rpc.peers import Peers
from proto.host_pb2 import FindLeaderReply, FindLeaderRequest, HostInstruction, HostReport
from proto.process import beat
from proto.process.grpc_trio import call

logger = logging.getLogger(__name__)

FIND_TIMEOUT_S = 1.0
RETRY_S_MIN = 0.05
RETRY_S_MAX = 1.0
SENT_TIMES_MAX = 1_000
REPORT_INTERVAL_S_MIN = 0.02  # changes that come closer together share a report
MOVED = "this host has another address now"
PULSE_WAIT_HEARTBEATS = 0.25  # for the answer
PULSE_PAUSE_S_MIN, PULSE_PAUSE_S_MAX = 4.0, 120.0  # after one without an answer: a firewall may drop them all


@dataclass(frozen=True)
class Leader:
    """Where the leader is."""

    node_id: str
    address: str
    api_port: int


class SessionHost(Protocol):
    """What the session needs of its host."""

    def first_report(self) -> HostReport:
        """All that the leader must know at the start of a session."""

    def address(self) -> str:
        """The one that other hosts reach this one by, now."""

    def next_report(self) -> HostReport:
        """What changed since the report before; its network revision in any case."""

    async def wait_report(self) -> None:
        """Returns when there is something new to report."""

    async def instructed(self, instruction: HostInstruction) -> None:
        """Takes in what the leader says."""

    def acknowledged(self, sent_s: float, leader_unix_ms: int) -> None:
        """The leader heard the report that was sent at that time (trio's clock); its clock said that since (0: not
        told)."""

    def removed(self) -> None:
        """The cluster does not know this host any more."""


@dataclass
class _Session:
    line: Line
    silence: trio.CancelScope  # ends it
    sequence: int = 0  # of the last report
    sent_s: deque[tuple[int, float]] = field(default_factory=lambda: deque(maxlen=SENT_TIMES_MAX))  # not acknowledged
    instruction_count: int = 0
    pulse_key: bytes = field(default=b"", repr=False)
    pulse_number: int = 0
    pulses_from_s: float = float("-inf")
    pulse_pause_s: float = PULSE_PAUSE_S_MIN


class LeaderConnection:
    """Keeps a session open; `connected` says whether one is."""

    def __init__(
        self,
        host: SessionHost,
        node_id: str,
        peers: Peers,
        open_line: Callable[[Leader], Line],
        known_leader: Callable[[], Leader | None],
        candidates: Callable[[], list[Leader]],
        leader_changed: Callable[[], Awaitable[None]],
        heartbeat_ms: int,
        silence_ms_max: int,
    ) -> None:
        """`known_leader`: from this host's own part in consensus; `candidates`: whom else to ask."""
        self.connected = False
        self.leader: Leader | None = None
        self.error = "not connected yet"
        self._host = host
        self._node_id = node_id
        self._peers = peers
        self._open_line = open_line
        self._scope = trio.CancelScope()  # of the session
        self._known_leader = known_leader
        self._candidates = candidates
        self._leader_changed = leader_changed
        self._heartbeat_s = heartbeat_ms / 1000
        self._silence_s_max = silence_ms_max / 1000

    async def run(self) -> None:
        """Holds sessions, one after the other, until cancelled."""
        retry_s = RETRY_S_MIN
        while True:
            leader = await self._find()
            if leader is not None:
                opened = await self._session(leader)
                retry_s = RETRY_S_MIN if opened else min(retry_s * 2, RETRY_S_MAX)
            else:
                retry_s = min(retry_s * 2, RETRY_S_MAX)
            with trio.move_on_after(retry_s):
                await self._leader_changed()

    def moved(self) -> None:
        """This host has another address: the next session tells the leader."""
        self.error = MOVED
        self._scope.cancel()

    async def _find(self) -> Leader | None:
        known = self._known_leader()
        if known is not None:
            return known
        found: list[Leader] = []
        async with trio.open_nursery() as nursery:
            for candidate in self._candidates():
                nursery.start_soon(self._ask, candidate, found, nursery.cancel_scope)
        if not found:
            self.error = "no host that can be reached knows of a leader"
        return found[0] if found else None

    async def _ask(self, candidate: Leader, found: list[Leader], scope: trio.CancelScope) -> None:
        stub = self._peers.host(candidate.node_id, candidate.address, candidate.api_port)
        try:
            reply: FindLeaderReply = await call(
                stub.FindLeader(FindLeaderRequest(), timeout=FIND_TIMEOUT_S)  # type: ignore[arg-type]
            )
        except grpc.aio.AioRpcError as error:
            self._heed_removal(error)
            return
        if reply.node_id:
            found.append(Leader(reply.node_id, reply.address, reply.api_port))
            scope.cancel()

    async def _session(self, leader: Leader) -> bool:
        """One session; whether the leader answered at all."""
        self.leader = leader
        session = _Session(self._open_line(leader), trio.move_on_after(self._silence_s_max))
        try:
            async with trio.open_nursery() as nursery:
                self._scope = nursery.cancel_scope
                nursery.start_soon(session.line.run)
                nursery.start_soon(self._end_with_leadership, leader, nursery.cancel_scope)
                nursery.start_soon(self._send, session, nursery.cancel_scope)
                await self._receive(session)
                nursery.cancel_scope.cancel()
        except* BROKEN as group:
            self._note(group.exceptions[0])
        finally:
            opened, self.connected = self.connected, False
        return opened

    def _note(self, error: BaseException) -> None:
        self.error = (error.details() or error.code().name) if isinstance(error, grpc.aio.AioRpcError) else str(error)
        if isinstance(error, grpc.aio.AioRpcError | Refused):
            self._heed_removal(error)
        logger.info("session with the leader ended: %s", self.error)

    def _heed_removal(self, error: grpc.aio.AioRpcError | Refused) -> None:
        if is_removal(error):
            self._host.removed()

    async def _end_with_leadership(self, leader: Leader, scope: trio.CancelScope) -> None:
        while True:
            await self._leader_changed()
            known = self._known_leader()
            if known is not None and known != leader:
                moved = known.node_id == leader.node_id
                self.error = "the leader has another address now" if moved else "another host leads now"
                scope.cancel()

    async def _receive(self, session: _Session) -> None:
        with session.silence:
            while (instruction := await session.line.read()) is not None:
                session.silence.deadline = trio.current_time() + self._silence_s_max
                session.instruction_count += 1
                session.pulse_key = instruction.pulse_key or session.pulse_key
                self.connected, self.error = True, ""
                self._note_acknowledged(session, instruction)
                await self._host.instructed(instruction)
            self.error = "the leader ended the session"
        if session.silence.cancelled_caught:
            self.error = "the leader is silent"
            logger.info("session with the leader ended: it is silent")

    def _note_acknowledged(self, session: _Session, instruction: HostInstruction) -> None:
        sent_s = None
        while session.sent_s and session.sent_s[0][0] <= instruction.acknowledged_sequence:
            sent_s = session.sent_s.popleft()[1]
        if sent_s is not None:
            self._host.acknowledged(sent_s, instruction.leader_unix_ms)

    async def _send(self, session: _Session, scope: trio.CancelScope) -> None:
        report = self._host.first_report()
        address = report.address
        while True:
            heartbeat = HostReport(network_revision=report.network_revision)
            report.sequence = session.sequence = session.sequence + 1
            session.sent_s.append((session.sequence, trio.current_time()))
            try:
                await session.line.write(report)
            except BROKEN:
                return  # the stream has ended; the reader learns why
            report = await self._next_report()
            while report == heartbeat and await self._pulse(session):
                report = await self._next_report()
            if self._host.address() != address:
                # The session before hangs on the old one.
                self.error = MOVED
                await self._peers.forget(self.leader.node_id if self.leader else "")
                scope.cancel()
                return

    async def _next_report(self) -> HostReport:
        """When there is news, or at the next heartbeat."""
        rested_s = trio.current_time() + REPORT_INTERVAL_S_MIN
        with trio.move_on_at(beat.due(self._heartbeat_s)):
            await self._host.wait_report()
            await trio.sleep_until(rested_s)
        return self._host.next_report()

    async def _pulse(self, session: _Session) -> bool:
        """Whether the leader has taken a datagram in place of a heartbeat on the stream."""
        sent_s = trio.current_time()
        if not session.pulse_key or session.sent_s or sent_s < session.pulses_from_s:
            return False
        session.pulse_number += 1
        pulse = pulses.Pulse(session.pulse_number, session.sequence, session.instruction_count)
        data = pulses.write_pulse(session.pulse_key, self._node_id, pulse)
        answered = await session.line.pulse(data, self._heartbeat_s * PULSE_WAIT_HEARTBEATS)
        answer = pulses.read_answer(session.pulse_key, answered or b"")
        if answer is None or answer.number != pulse.number:
            session.pulses_from_s = sent_s + session.pulse_pause_s
            session.pulse_pause_s = min(2 * session.pulse_pause_s, PULSE_PAUSE_S_MAX)
            return False
        session.pulse_pause_s = PULSE_PAUSE_S_MIN
        session.silence.deadline = trio.current_time() + self._silence_s_max
        self._host.acknowledged(sent_s, answer.leader_unix_ms)
        if session.instruction_count == pulse.instruction_count:  # else the stream has said something newer
            await self._host.instructed(HostInstruction(cluster_network_revision=answer.cluster_network_revision))
        return True
