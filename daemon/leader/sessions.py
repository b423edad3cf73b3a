"""The leader's side of the hosts' sessions: hears them, commits what they report, sends what they need.

Reports of all hosts that arrive within a few milliseconds share one transaction. A change of the store is
turned into one common change for every host and a small one for each host concerned; a host that cannot keep
up gets the complete state instead of ever more changes.
"""

from __future__ import annotations

import logging
import secrets
from collections.abc import Callable
from copy import deepcopy
from dataclasses import dataclass, field

import trio

from daemon.errors import Kind, Refused
from daemon.host.view import merge
from daemon.leader.feature_level_plan import too_old
from daemon.leader.host_state_plan import HostStates
from daemon.leader.liveness_plan import host_is_up
from daemon.leader.load_weights import Loads
from daemon.leader.report_plan import plan_some
from daemon.leader.revisions import Revisions
from daemon.leader.writer import Writer
from daemon.rpc import pulses
from daemon.rpc.errors import removal
from daemon.rpc.service import Receive, Send
from proto import objects_pb2 as objects
from proto.alerts_pb2 import Symptom
from proto.host_pb2 import HostInstruction, HostReport, HostState
from raft.store import Store
from spec.alerts import SYMPTOMS_MAX

logger = logging.getLogger(__name__)

BATCH_WAIT_S = 0.004
REPORTS_WAITING_MAX = 4_096
CHANGES_AT_ONCE_MAX = 1_024
CHANGES_PENDING_MAX = 256  # of one session, before it gets the complete state instead


@dataclass
class Session:
    """One host's open session."""

    node_id: str
    scope: trio.CancelScope
    pending: list[HostState] = field(default_factory=list)
    acknowledged_sequence: int = 0
    sent_revision: int = 0  # of the last state or change that was sent
    wake: trio.Event = field(default_factory=trio.Event)
    instruction_count: int = 0  # sent
    pulse_key: bytes = field(default_factory=lambda: secrets.token_bytes(pulses.KEY_BYTES), repr=False)
    pulse_number: int = 0  # of the last one that counted

    def notify(self) -> None:
        self.wake.set()


@dataclass(frozen=True)
class Reported:
    """One report on its way into the store."""

    session: Session
    report: HostReport


class Sessions:
    """All sessions of this leader's time in office."""

    def __init__(self, writer: Writer, clock: Callable[[], float], now_unix_ms: Callable[[], int]) -> None:
        self._writer = writer
        self._clock = clock
        self._now_unix_ms = now_unix_ms
        self._changes = writer.store.watch()
        self._states = HostStates(writer.store)
        self._torn = False  # changes are on their way to some sessions only
        self._sessions: dict[str, Session] = {}
        self._network_revisions: dict[str, int] = {}
        self.last_heard_s: dict[str, float] = {}
        self.loads = Loads(clock)
        self.symptoms: dict[str, list[Symptom]] = {}  # by node id, of the hosts that have told this leader
        self.too_old: dict[str, str] = {}  # node id -> why its build is kept out, in words
        self._over = False
        self._behind = Revisions()  # of hosts that are up, and have not applied all that there is for them
        self._waiting: set[str] = set()  # hosts with a task that may wait for its withdrawal
        for node in writer.store.table(objects.Node):
            self._note_progress(node.meta.id)
        self._reports_in, self._reports_out = trio.open_memory_channel[Reported](REPORTS_WAITING_MAX)

    @property
    def _store(self) -> Store:
        return self._writer.store

    def close(self) -> None:
        """Ends every session: a host whose leader lost and regained its office would else go on reporting to one that
        is over."""
        self._over = True
        self._changes.close()
        for session in self._sessions.values():
            session.scope.cancel()

    async def serve(self, node_id: str, receive: Receive, send: Send) -> None:
        """One session, until the host or its connection ends it. Raises Refused for a removed or outdated host."""
        self.require_member(node_id)
        if self._over:
            raise Refused("this leader's time in office is over", Kind.UNAVAILABLE)
        first: HostReport | None = await receive()
        if first is None:
            return
        self._require_level(node_id, first)
        with trio.CancelScope() as scope:
            session = Session(node_id, scope)
            before = self._sessions.pop(node_id, None)
            if before is not None:
                before.scope.cancel()
            session.pending.append(self._states.complete(node_id))
            session.notify()
            self._sessions[node_id] = session
            self._note_progress(node_id)
            try:
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(self._send_instructions, session, send)
                    await self._hear(session, first, receive)
                    nursery.cancel_scope.cancel()
            finally:
                if self._sessions.get(node_id) is session:
                    del self._sessions[node_id]
                    self._note_progress(node_id)

    def answer_pulse(self, data: bytes) -> bytes | None:
        """None, and it counts for nothing, unless host and leader have each taken in all that the other has sent."""
        session = self._sessions.get(pulses.sender_of(data))
        pulse = pulses.read_pulse(session.pulse_key, data) if session is not None else None
        if session is None or pulse is None or pulse.number <= session.pulse_number:
            return None
        in_step = (session.acknowledged_sequence, session.instruction_count)
        if (
            (pulse.report_sequence, pulse.instruction_count) != in_step
            or session.pending
            or session.scope.cancel_called
        ):
            return None
        session.pulse_number = pulse.number
        self.last_heard_s[session.node_id] = self._clock()
        answer = pulses.Answer(pulse.number, self.cluster_network_revision(), self._now_unix_ms())
        return pulses.write_answer(session.pulse_key, answer)

    def require_member(self, node_id: str) -> None:
        """Raises Refused where the cluster does not know the node any more."""
        if self._store.get(objects.Node, node_id) is None:
            raise removal()

    def end(self, node_id: str) -> None:
        """Ends a host's session, for instance because it was removed."""
        session = self._sessions.pop(node_id, None)
        if session is not None:
            session.scope.cancel()
        self._network_revisions.pop(node_id, None)
        self.last_heard_s.pop(node_id, None)
        self.symptoms.pop(node_id, None)
        self.too_old.pop(node_id, None)

    def silent_ms(self, node_id: str) -> int:
        """For how long a host was not heard; -1 where it never was."""
        heard_s = self.last_heard_s.get(node_id)
        return -1 if heard_s is None else int((self._clock() - heard_s) * 1000)

    def cluster_network_revision(self) -> int:
        """The revision at which the balancers of every host that is up stand at least."""
        return self._behind.lowest(self._states.revision)

    def _note_progress(self, node_id: str) -> None:
        node, session = self._store.get(objects.Node, node_id), self._sessions.get(node_id)
        reported = self._network_revisions.get(node_id, 0)
        behind = session is None or bool(session.pending) or reported < session.sent_revision
        self._behind.put(node_id, reported if behind and node is not None and host_is_up(node) else None)

    def network_revisions(self) -> dict[str, int]:
        """Where each host in session stands, by node id."""
        return {node_id: self._network_revision(node_id) for node_id in self._sessions}

    def _network_revision(self, node_id: str) -> int:
        """A host that stands at the last change it was sent stands at the newest revision."""
        reported = self._network_revisions.get(node_id, 0)
        session = self._sessions.get(node_id)
        if session is None or session.pending or reported < session.sent_revision:
            return reported
        return max(reported, self._states.revision)

    async def _hear(self, session: Session, first: HostReport, receive: Receive) -> None:
        report: HostReport | None = first
        while report is not None:
            self.last_heard_s[session.node_id] = self._clock()
            if report.HasField("symptoms"):
                self.symptoms[session.node_id] = deepcopy(report.symptoms).symptoms[:SYMPTOMS_MAX]
            if report.loads:
                self.loads.take(report.loads)
            if report.network_revision != self._network_revisions.get(session.node_id):
                before = self.cluster_network_revision()
                self._network_revisions[session.node_id] = report.network_revision
                self._note_progress(session.node_id)
                if self.cluster_network_revision() != before:
                    self._notify_waiting()
            if _says_something(report):
                await self._reports_in.send(Reported(session, report))
            else:
                session.acknowledged_sequence = max(session.acknowledged_sequence, report.sequence)
                session.notify()
            report = await receive()

    def _require_level(self, node_id: str, first: HostReport) -> None:
        """Refused where the host's build does not know all that the cluster uses: it would misread its assignments."""
        node = self._store.get(objects.Node, node_id)
        name = node.meta.name if node is not None else node_id
        problem = too_old(self._store, name, first.feature_level, first.fairway_version)
        if problem:
            self.too_old[node_id] = problem
            raise Refused(problem, Kind.NOT_POSSIBLE)
        self.too_old.pop(node_id, None)

    def _notify_waiting(self) -> None:
        """The others hear of it with their next heartbeat."""
        for node_id in list(self._waiting):
            session = self._sessions.get(node_id)
            if session is not None:
                session.notify()

    async def _send_instructions(self, session: Session, send: Send) -> None:
        while True:
            await session.wake.wait()
            await trio.lowlevel.checkpoint()
            session.wake = trio.Event()
            pending, session.pending = session.pending, []
            instruction = HostInstruction(acknowledged_sequence=session.acknowledged_sequence)
            if pending:
                instruction.state.CopyFrom(pending[0] if len(pending) == 1 else merge(pending))
                session.sent_revision = max(session.sent_revision, instruction.state.revision)
            # After that: what this host is only now sent it does not stand at.
            self._note_progress(session.node_id)
            instruction.cluster_network_revision = self.cluster_network_revision()
            if instruction.cluster_network_revision >= session.sent_revision:
                self._waiting.discard(session.node_id)
            elif pending and self._states.has_withdrawn_task(session.node_id):
                self._waiting.add(session.node_id)
            instruction.leader_unix_ms = self._now_unix_ms()
            if not session.instruction_count:
                instruction.pulse_key = session.pulse_key
            session.instruction_count += 1
            await send(instruction)

    async def distribute(self) -> None:
        """Sends the next changes down the sessions; after a failure, the complete state."""
        resync = self._torn or (batch := await self._changes.gathered(CHANGES_AT_ONCE_MAX)).resync
        self._torn = True
        if resync:
            self._states = HostStates(self._store)
            for session in self._sessions.values():
                session.pending = [self._states.complete(session.node_id)]
                session.notify()
            for node_id in {*self._network_revisions, *(node.meta.id for node in self._store.table(objects.Node))}:
                self._note_progress(node_id)
        else:
            for change in batch.changes:
                if change.table == "nodes":
                    self._note_progress(change.id)
            deltas = self._states.advance(batch)
            for session in list(self._sessions.values()):
                self._add(session, deltas.common)
                own = deltas.per_node.get(session.node_id)
                if own is not None:
                    self._add(session, own)
        self._torn = False

    def _add(self, session: Session, state: HostState) -> None:
        if not state.put and not state.removed_keys:
            return
        session.pending.append(state)
        if len(session.pending) == 1:
            self._note_progress(session.node_id)
        if len(session.pending) > CHANGES_PENDING_MAX:
            session.pending = [self._states.complete(session.node_id)]
        session.notify()

    async def commit_reports(self) -> None:
        """Commits the next reports together."""
        batch = [await self._reports_out.receive()]
        await trio.sleep(BATCH_WAIT_S)
        while len(batch) < REPORTS_WAITING_MAX:
            try:
                batch.append(self._reports_out.receive_nowait())
            except trio.WouldBlock:
                break
        reports = [(reported.session.node_id, reported.report) for reported in batch]
        try:
            complete = False
            while not complete:
                complete, _ = await self._writer.commit(
                    lambda store, now, _: plan_some(store, reports, now), actor="leader"
                )
        except Exception:
            for reported in batch:  # they report everything again in their next session
                reported.session.scope.cancel()
            raise
        for reported in batch:
            session = reported.session
            session.acknowledged_sequence = max(session.acknowledged_sequence, reported.report.sequence)
            session.notify()


def _says_something(report: HostReport) -> bool:
    """Whether any of it goes into the store: heartbeats do not."""
    if report.tasks or report.images_changed or report.conditions_changed:
        return True
    if report.volumes or report.finds or report.volumes_discarded or report.volumes_unchanged_known:
        return True
    return report.HasField("description") or report.HasField("encryption") or report.HasField("life")
