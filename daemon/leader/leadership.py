"""Runs the leader-only services: sessions, orchestrator, liveness, voters and the certificate authority.

They start after a read barrier, begin with a full reconcile, and stop as soon as the leadership ends.

The process clock leaves out the time in which this process was stalled; the process is *behind* while it cannot keep up
with its work. A *hold* suspends the replacement of tasks while many hosts miss their heartbeats at once. A *copy* of a
host is another machine with its key. `open_variables` decrypts environment variables. A fault boundary catches and
records an error in the planning of one object, so that the other objects are still planned.
"""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial

import trio

from daemon.leader.autoscaler import Autoscaler, is_autoscaled
from daemon.leader.canary import CanaryController
from daemon.leader.clock_jumps.controller import ClockJumpController
from daemon.leader.clock_jumps.forward import ForwardJumps
from daemon.leader.compared_rollouts import ComparedRollouts
from daemon.leader.copies import has_running_copy, plan_copies_gone
from daemon.leader.faults.controller import FaultController
from daemon.leader.feature_level.controller import may_rise, raise_feature_level
from daemon.leader.liveness.controller import LivenessController
from daemon.leader.liveness.plan import Limits
from daemon.leader.load_weights.plan import is_weighed, plan_weights
from daemon.leader.loops import Failure, Loop, Loops, any_of, changes_to
from daemon.leader.orchestration.controller import SHARE_MAX, Orchestrator, relevant
from daemon.leader.orchestration.services.comparison_waits import is_compared
from daemon.leader.planner_names import ORCHESTRATOR
from daemon.leader.rebalancer import Rebalancer, is_under_pressure
from daemon.leader.reports.address import has_refused_address, plan_refused_addresses
from daemon.leader.reports.reachability import concerns_reachability, plan_reachability
from daemon.leader.reports.shutdown import plan_shutdowns
from daemon.leader.sessions import REPORTS_AT_ONCE_MAX, Sessions
from daemon.leader.variable_keys import OpenVariables
from daemon.leader.volume_leases import VolumeLeases
from daemon.leader.volume_problems import VolumeProblems
from daemon.leader.voters.controller import VoterController
from daemon.leader.writer import WAITERS_MAX, Check, Writer
from daemon.node.clock import TICK_S, ProcessClock
from daemon.node.config.sections import TimingConfig
from daemon.node.ids import new_id
from daemon.state.network.imports import concerns_imports, plan_import_addresses
from daemon.state.tasks.services import has_active_canary_check
from proto.nodes_pb2 import Overload
from proto.objects_pb2 import NODE_ROLE_VOTER, Node, Service
from proto.process import clock
from proto.process.fault_boundary import RoundFaultBoundary
from proto.process.signals import Signal
from proto.process.sockets import Sockets
from proto.rules.paths import AddressOf, as_given
from proto.rules.voters import wanted_count
from raft.errors import NotServed
from raft.member import Member

logger = logging.getLogger(__name__)

BARRIER_TIMEOUT_S = 5.0
RESTART_BACK_OFF_S = 0.5
# With this many queued changes the leader is busy; the rest of the queue is for its own changes.
BUSY_CHANGES_MIN = WAITERS_MAX // 2
BUSY_REPORTS_MIN = 4 * REPORTS_AT_ONCE_MAX


@dataclass(frozen=True)
class Term:
    """Holds the leader's services for one term."""

    sessions: Sessions
    writer: Writer
    failing: Mapping[str, Failure]  # the failure of each failing loop, by its name
    leases: VolumeLeases
    liveness: LivenessController
    process_clock: ProcessClock
    clock_jumps: ForwardJumps
    orchestrator: Orchestrator
    faults: FaultController
    voters: VoterController
    cleanup: contextlib.ExitStack  # closed when the term ends

    def is_busy(self) -> bool:
        has_long_queue = (
            self.writer.changes_waiting() >= BUSY_CHANGES_MIN or self.sessions.reports_waiting() >= BUSY_REPORTS_MIN
        )
        return has_long_queue or self.process_clock.behind

    def overload(self) -> Overload | None:
        """Describes the leader's overload, or returns None if there is none."""
        hold_left_ms = int(self.liveness.hold_left_s() * 1000)
        if not hold_left_ms and not self.is_busy():
            return None
        return Overload(
            behind=self.process_clock.behind,
            busy=self.is_busy(),
            pause_left_ms=int(self.process_clock.pause_left_s * 1000) if self.process_clock.behind else 0,
            hold_left_ms=hold_left_ms,
            hosts_unheard=self.liveness.silence.unheard,
            hosts_expected=self.liveness.silence.expected,
        )


TermLoops = Callable[[Term], Iterable[Loop]]  # builds a feature's loops, once for each term


class Leadership:
    """Watches this host's role in consensus. `current` is set while it leads."""

    def __init__(
        self,
        member: Member,
        node_id: str,
        timing: TimingConfig,
        sockets: Sockets,
        check: Check = lambda *_: None,
        address_of: AddressOf = as_given,
        open_variables: OpenVariables = lambda _: None,
    ) -> None:
        self._open_variables = open_variables
        self._address_of = address_of
        self._check = check
        self.current: Term | None = None
        self._member = member
        self._sockets = sockets
        self._node_id = node_id
        self._heartbeat_s = timing.heartbeat_ms / 1000
        self._limits = Limits(
            timing.host_down_ms / 1000,
            timing.host_restart_ms / 1000,
            timing.host_return_s,
            timing.host_hold_s,
            zones_down_s={zone.name: zone.host_down_ms / 1000 for zone in timing.zones},
            data_wait_s=timing.host_data_wait_s,
        )
        self._voter_replace_ms = timing.voter_replace_ms
        self._changed = Signal()
        self._previous_leader: tuple[str, float] | None = None  # its node id, and the time of its last message
        self._has_led = False  # since this daemon's start

    async def wait_changed(self) -> None:
        """Returns at the next change of who leads, as far as this host knows."""
        await self._changed.next.wait()

    def answer_heartbeat(self, data: bytes) -> bytes | None:
        """Forwards a heartbeat datagram to `Sessions`. Returns None if this host is not the leader."""
        return self.current.sessions.answer_heartbeat(data) if self.current is not None else None

    async def hand_over(self, to: str = "") -> str:
        """Transfers the leadership to voter `to`, or else tries the voters in order of their log's lag. Returns the
        new leader's id, or an empty string if nobody took over or this host did not lead."""
        status = self._member.status()
        candidates = [peer for peer in status.peers if peer.connected and peer.node_id in status.voters]
        for peer in sorted(candidates, key=lambda peer: peer.lag_entries):
            if to and peer.node_id != to:
                continue
            if self._member.status().role != "leader":
                break
            try:
                await self._member.transfer_leadership(peer.node_id)
                logger.info("%s leads now", peer.node_id)
                return peer.node_id
            except NotServed as error:
                logger.info("the leadership was not handed to %s: %s", peer.node_id, error)
        return ""

    def _notify(self) -> None:
        self._changed.set()

    async def run(self, feature_loops: Sequence[TermLoops] = ()) -> None:
        """Leads whenever this host is elected, until cancelled. `feature_loops` run beside the leader's own loops."""
        async with trio.open_nursery() as nursery:
            scope: trio.CancelScope | None = None
            async for status in self._member.role_changes():
                leads = status.role == "leader"
                if not leads and status.leader_id is not None:
                    self._previous_leader = (status.leader_id, status.last_leader_heard)
                if leads and scope is None:
                    scope = await nursery.start(self._lead, feature_loops)
                elif not leads and scope is not None:
                    successor_text = f"{status.leader_id} does" if status.leader_id else "nobody is known to yet"
                    logger.info("this host does not lead any more, %s", successor_text)
                    scope.cancel()
                    scope = None
                self._notify()

    async def _lead(self, feature_loops: Sequence[TermLoops], task_status: trio.TaskStatus[trio.CancelScope]) -> None:
        previous_leader = self._previous_leader
        if previous_leader is not None:
            previous_leader = (previous_leader[0], max(previous_leader[1], self._member.status().last_leader_heard))
        with trio.CancelScope() as scope:
            task_status.started(scope)
            while True:
                try:
                    await self._member.read_barrier(BARRIER_TIMEOUT_S)
                    await self._run_term(previous_leader, feature_loops)
                except* NotServed as reasons:  # it was elected, but no majority has confirmed it yet
                    logger.info("this host does not lead yet: %s", reasons.exceptions[0])
                except* Exception:  # including an error grouped with the cancellation at the end of the leadership
                    logger.exception("leading failed; starting over")
                await trio.sleep(RESTART_BACK_OFF_S)

    async def _run_term(self, previous_leader: tuple[str, float] | None, feature_loops: Sequence[TermLoops]) -> None:
        clock_jumps = ForwardJumps()
        writer = Writer(self._member, clock.unix_ms, new_id, self._check, clock_jumps.last_unix_ms)
        process_clock = ProcessClock(tick_s=min(TICK_S, self._limits.down_s / 3), pause_s_max=self._limits.hold_s)
        sessions = Sessions(
            writer,
            process_clock.now,
            clock.unix_ms,
            self._open_variables,
            self._heartbeat_s,
            self._limits.down_s,
            self._member.may_be_deposed,
        )
        if previous_leader is not None:
            sessions.last_heard_s[previous_leader[0]] = process_clock.now() - (clock.monotonic_s() - previous_leader[1])
        # If this host is the only voter although others could or did vote, the cluster was recovered or restored on it,
        # and the other hosts are lost.
        eligible_count = sum(node.role == NODE_ROLE_VOTER for node in writer.store.table(Node))
        had_other_voters = any(node.voter and node.meta.id != self._node_id for node in writer.store.table(Node))
        recovered = len(self._member.status().voters) == 1 and (had_other_voters or wanted_count(eligible_count) > 1)
        is_first_leader = previous_leader is None and not self._has_led and not recovered
        self._has_led = True
        self._previous_leader = None
        logger.info("this host leads the cluster now")
        loops = Loops(writer.store, clock.unix_ms, lambda: process_clock.behind)
        leases = VolumeLeases(writer, process_clock.now, sessions.last_heard_s)
        orchestrator = Orchestrator(writer, clock.unix_ms, RoundFaultBoundary(ORCHESTRATOR))
        faults = FaultController(writer, sessions, loops.boundaries)
        voters = VoterController(self._member, writer, clock.unix_ms, self._voter_replace_ms)
        term: Term | None = None
        cleanup = contextlib.ExitStack()
        try:
            async with trio.open_nursery() as nursery:
                liveness = LivenessController(
                    writer,
                    self._limits,
                    process_clock.now,
                    nursery,
                    sessions.last_heard_s,
                    sessions.why_too_old,
                    is_first_leader,
                    self._sockets,
                    sessions.heartbeats_s,
                    self._address_of,
                    sessions.hang_up,
                )
                self.current = term = Term(
                    sessions,
                    writer,
                    loops.failing,
                    leases,
                    liveness,
                    process_clock,
                    clock_jumps,
                    orchestrator,
                    faults,
                    voters,
                    cleanup,
                )
                self._notify()
                nursery.start_soon(process_clock.run, sessions.backlog.take)
                await loops.run(*(loop for build in (self._loops, *feature_loops) for loop in build(term)))
        finally:
            sessions.close()
            cleanup.close()
            if self.current is term:  # a loop may be slow to end, and this host be elected again meanwhile
                self.current = None
                self._notify()

    def _loops(self, term: Term) -> list[Loop]:
        """Builds the leader's own loops."""
        writer = term.writer
        sessions = term.sessions
        liveness = term.liveness
        process_time_s = term.process_clock.now
        commit = writer.commit
        loads = sessions.loads
        rebalancer = Rebalancer(writer, clock.unix_ms)
        orchestrator = term.orchestrator
        weights_boundary = RoundFaultBoundary("load balancing")
        problems = VolumeProblems(writer, process_time_s, RoundFaultBoundary("volume problems"))
        autoscaler = Autoscaler(writer, loads, process_time_s)
        canaries = CanaryController(writer, loads, process_time_s)
        compared = ComparedRollouts(writer, sessions.traffic, process_time_s, clock.unix_ms)

        async def drain_for_shutdowns() -> None:
            await commit(plan_shutdowns)

        async def settle_addresses() -> None:
            await commit(plan_refused_addresses)

        async def mark_unreachable() -> None:
            await commit(plan_reachability)

        async def forget_copies() -> None:
            await commit(plan_copies_gone)

        async def lease_imports() -> None:
            await commit(plan_import_addresses)

        async def update_weights() -> None:
            if loads.fresh():
                await commit(lambda draft: plan_weights(draft, loads.fresh(), weights_boundary))

        return [
            Loop("host reports", 0, sessions.commit_reports),
            Loop("host assignments", 0, sessions.distribute),
            Loop("host liveness", 0, liveness.work, wakes=changes_to("nodes"), settle_s=0.1, vital=True),
            Loop(
                "orchestrator",
                30,
                orchestrator.work,
                wakes=relevant,
                share_max=SHARE_MAX,
                vital=True,
                boundary=orchestrator.boundary,
                partial_rounds=True,
            ),
            Loop("volume leases", 30, term.leases.work, wakes=changes_to("volumes"), share_max=SHARE_MAX),
            Loop(
                "volume problems",
                5,
                problems.work,
                wakes=changes_to("volumes"),
                settle_s=0.1,
                share_max=SHARE_MAX,
                boundary=problems.boundary,
            ),
            Loop("voters", 1, term.voters.work, wakes=changes_to("nodes", "clusters"), settle_s=0.25),
            Loop("clock jumps", 1, ClockJumpController(writer).work),
            Loop("shutdowns", 10, drain_for_shutdowns, wakes=changes_to("nodes"), settle_s=0.25),
            Loop("host addresses", 1, settle_addresses, needed=any_of(Node, has_refused_address)),
            Loop("reachability", 1, mark_unreachable, needed=any_of(Node, concerns_reachability)),
            Loop("copies of hosts", 60, forget_copies, needed=any_of(Node, has_running_copy)),
            Loop("feature level", 1, partial(raise_feature_level, self._member, writer), needed=may_rise),
            Loop("load balancing", 3, update_weights, needed=any_of(Service, is_weighed), boundary=weights_boundary),
            Loop(
                "autoscaling", 2, autoscaler.work, needed=any_of(Service, is_autoscaled), boundary=autoscaler.boundary
            ),
            Loop(
                "canaries",
                2,
                canaries.work,
                needed=any_of(Service, has_active_canary_check),
                boundary=canaries.boundary,
            ),
            Loop(
                "compared rollouts", 2, compared.work, needed=any_of(Service, is_compared), boundary=compared.boundary
            ),
            Loop(
                "rebalancing",
                10,
                rebalancer.work,
                wakes=changes_to("clusters"),
                settle_s=0.25,
                boundary=rebalancer.boundary,
                partial_rounds=True,
            ),
            Loop(
                "hosts in trouble",
                5,
                rebalancer.evict,
                needed=any_of(Node, is_under_pressure),
                boundary=rebalancer.eviction_boundary,
            ),
            Loop("planner faults", 1, term.faults.work),
            Loop("imports", 600, lease_imports, wakes=concerns_imports, settle_s=0.05),
        ]
