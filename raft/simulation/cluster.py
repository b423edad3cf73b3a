"""Runs a cluster in simulated time, scheduling the members' turns as raft/worker.py does.

A "driver" (raft/driver.py) holds a member's Raft state and runs its "turns": iterations of the Raft loop, each of which
handles the queued input, writes to disk and sends. A "ticket" identifies the request that an answer belongs to. A
member's `life` counts its starts and stops, so that events from before a restart are ignored. "Early" messages are
those that a leader sends before its own disk write. `rehearsal` marks a pre-vote.
"""

from __future__ import annotations

import random
from collections import Counter
from dataclasses import replace

from proto.rules.levels import FEATURE_LEVEL
from raft.driver import Driver, Outbox, Turn
from raft.errors import DiskFull, MemberFault
from raft.features import LevelUnknown
from raft.messages import Append, Message, Vote, VoteRequest
from raft.requests import AnyRequest, ProposeChain
from raft.rules import ALL_RULES, Rules
from raft.settings import Peer, RaftSettings
from raft.simulation.checks import Checks, Violation
from raft.simulation.clients import Attempt, Probe, register_of
from raft.simulation.clock import Clock
from raft.simulation.disk import NOWHERE, Disk, PowerCut, initial_database
from raft.simulation.events import Events
from raft.simulation.file_disk import FileDisk
from raft.simulation.member import NEVER, SimulatedMember
from raft.simulation.network import Network
from raft.simulation.plan import Plan

TURN_SECONDS = (0.0003, 0.0015)  # how long a turn takes
RESTART_SECONDS = 0.3  # after an error that a restart may cure
RECONNECT_SECONDS = (0.005, 0.2)
NON_MEMBER_ID = "zz"  # the id of a sender that is not a member
# The feature level (version of the stored data and commands) of the newer build in a simulated cluster.
NEWER_LEVEL = FEATURE_LEVEL + 1
UPGRADE_SHARE = 0.5  # probability that a member is upgraded when it stops because its build is too old


class Cluster:
    """Holds the members of one run, on which the faults and clients act."""

    def __init__(self, plan: Plan, rules: Rules = ALL_RULES, show: bool = False) -> None:
        self.plan = plan
        self.events = Events()
        self.trace = show
        self.rng = random.Random(f"cluster {plan.seed}")
        self.calm = False  # fault injection has ended
        self.counts: Counter[str] = Counter()  # occurrences by event name
        self.network = Network(
            self.events,
            random.Random(f"network {plan.seed}"),
            plan.network_conditions,
            plan.codec,
            self.counts,
            self._arrive,
            self._on_connection_change,
        )
        self.members = {name: self._create_member(name, rules) for name in plan.names}
        self.checks = Checks(self.members, plan.network_conditions.corruption > 0)
        for member in self.members.values():
            self.start(member)

    def _create_member(self, name: str, rules: Rules) -> SimulatedMember:
        plan = self.plan
        level = FEATURE_LEVEL if name in plan.older else NEWER_LEVEL
        settings = RaftSettings(NOWHERE, name, "", 1, feature_level=level, **plan.settings)  # type: ignore[arg-type]
        content = initial_database(plan.voters, name) if plan.names.index(name) < plan.voters else initial_database(0)
        rng = random.Random(f"member {name} {plan.seed}")
        disk = FileDisk(content, rng) if plan.real_files else Disk(content)
        return SimulatedMember(name, settings, disk, Clock(plan.drift[name]), rng, rules)

    def note(self, text: str) -> None:
        """Prints a line if tracing is on."""
        if self.trace:
            print(f"{self.events.now:9.4f}  {text}")

    def close(self) -> None:
        """Closes the disks."""
        for member in self.members.values():
            member.disk.close()

    # ---- up and down --------------------------------------------------------------------------

    def start(self, member: SimulatedMember) -> None:
        """Starts a member unless it is running, and connects it with the others."""
        if member.driver is not None:
            return
        try:
            driver = member.start(self.events.now)
        except PowerCut:
            self._power_cut_during_write(member, RESTART_SECONDS)
            return
        except LevelUnknown as fault:
            self._stop_old_build(member, fault)
            return
        except MemberFault as fault:
            raise Violation(f"{member.name} does not start: {fault}") from fault
        self.note(f"{member.name} starts with term {driver.consensus.algorithm.term()}")
        self.checks.applied(member, driver)
        self.schedule(member)
        for other_member in self.members.values():
            if other_member is not member and other_member.driver is not None:
                self.connect_soon(member.name, other_member.name)
                self.connect_soon(other_member.name, member.name)

    def connect_soon(self, sender: str, receiver: str) -> None:
        self.events.after(self.rng.uniform(*RECONNECT_SECONDS), self._connect, sender, receiver)

    def _connect(self, sender: str, receiver: str) -> None:
        if self.members[sender].driver is not None and self.members[receiver].driver is not None:
            self.network.connect(sender, receiver)

    def disconnect(self, sender: str, receiver: str) -> None:
        self.network.disconnect(sender, receiver)

    def power_cut(self, member: SimulatedMember, seconds: float) -> None:
        """Powers a host off for `seconds`, losing whatever was not durable."""
        self.note(f"{member.name} loses power for {seconds:.2f} s")
        self.counts["power cuts"] += 1
        member.disk.lose_power()
        self._take_down(member, seconds)

    def stop(self, member: SimulatedMember, seconds: float, reason: str) -> None:
        """Stops a member cleanly, as for a restart or an error that it detected itself."""
        self.note(f"{member.name} stops for {seconds:.2f} s: {reason}")
        if member.driver is not None:
            for ticket, outcome in member.driver.close(write=False):
                self._answer(member, ticket, outcome, (None, 0))
        member.disk.lose_power()
        self._take_down(member, seconds)

    def _stop_old_build(self, member: SimulatedMember, fault: LevelUnknown) -> None:
        """Stops a member whose build is too old. It may restart several times before it is upgraded."""
        if member.settings.feature_level >= NEWER_LEVEL:
            raise Violation(f"{member.name} stops: {fault}") from fault
        self.counts["stops of older builds"] += 1
        if self.calm or self.rng.random() < UPGRADE_SHARE:
            self.upgrade(member)
        self.stop(member, RESTART_SECONDS, str(fault))

    def upgrade(self, member: SimulatedMember) -> None:
        """Makes the member run the newer build from its next start."""
        member.settings = replace(member.settings, feature_level=NEWER_LEVEL)

    def lose_disk(self, member: SimulatedMember, seconds: float) -> bool:
        """Restarts a host with an empty disk. Returns False if it is down, or if no majority of logs would remain."""
        for other_member in self.members.values():
            membership = (
                other_member.driver.journal.membership
                if other_member.driver is not None
                else other_member.membership_seen
            )
            lost_voters = [peer for peer in membership if self.lost(peer) or peer.node_id == member.name]
            if membership and 2 * len(lost_voters) >= len(membership):
                return False
        if member.driver is None:
            return False
        self.power_cut(member, seconds)
        self.note(f"{member.name} has lost its disk")
        self.counts["disks lost"] += 1
        self.counts["disks of voters lost"] += any(peer.node_id == member.name for peer in member.membership_seen)
        member.lose_disk()
        return True

    def lost(self, peer: Peer) -> bool:
        """Returns whether the voter has lost the log that it had when it became a voter."""
        return self.members[peer.node_id].log_id != peer.log_id

    def _take_down(self, member: SimulatedMember, seconds: float) -> None:
        member.stop()
        for other_member in self.members.values():
            if other_member is not member:
                self.network.disconnect(member.name, other_member.name)
                self.network.disconnect(other_member.name, member.name)
        self.events.after(seconds, self.start, member)

    # ---- turns --------------------------------------------------------------------------------

    def schedule(self, member: SimulatedMember) -> None:
        """Schedules the member's next turn for when it is due and the member is not busy."""
        if member.driver is None:
            return
        if member.inbox or member.requests or member.connection_changes:
            turn_time = self.events.now
        else:
            turn_time = member.clock.when(member.driver.wake_at(member.clock.read(self.events.now))) + 1e-6
        turn_time = max(turn_time, member.busy_until)
        if turn_time < member.turn_at and turn_time != NEVER:
            member.turn_at = turn_time
            self.events.at(turn_time, self._turn, member, member.life, turn_time)

    def _turn(self, member: SimulatedMember, life: int, turn_time: float) -> None:
        if member.life != life or member.turn_at != turn_time:
            return
        if member.busy_until > turn_time:
            member.turn_at = NEVER
            self.schedule(member)
            return
        driver = member.driver
        now = self.events.now
        assert driver is not None
        writes = member.disk.writes
        try:
            turn = self._run_turn(member, driver, member.clock.read(now))
        except (PowerCut, MemberFault) as fault:
            self._turn_failed(member, fault)
            self.checks.after_failed_turn(member, driver)
            return
        except Violation:
            raise
        except Exception as error:
            raise Violation(f"{member.name} fails with {error!r}") from error
        if turn is not None:
            self.checks.after_turn(member, driver, turn)
        else:
            turn = Turn()
        self.counts["snapshots installed"] += turn.restored
        duration_s = self.rng.uniform(*TURN_SECONDS)
        if member.slow_until > now and member.disk.writes > writes:
            duration_s += member.slow_seconds
            self.counts["slow writes"] += 1
        if member.turns_delayed_until > now:
            duration_s += member.turn_delay_seconds
            self.counts["slow turns"] += 1
        member.busy_until = now + duration_s
        member.turn_at = NEVER
        if self.trace:
            self._trace_role(member, driver)
        if turn.outbox or turn.answers:
            answers = [(ticket, outcome, self._read_register(driver, ticket)) for ticket, outcome in turn.answers]
            self.events.at(member.busy_until, self._send_turn_output, member, member.life, turn, answers)
        self.schedule(member)

    def _run_turn(self, member: SimulatedMember, driver: Driver, local_time: float) -> Turn | None:
        """Runs a turn. Returns None if the delivered messages need none, as in raft/worker.py."""
        messages_only = not (member.connection_changes or member.requests)
        for other, up in member.connection_changes:
            driver.connected(other, up)
        inbox = member.inbox
        requests = member.requests
        member.connection_changes = []
        member.inbox = []
        member.requests = []
        for sender, message in inbox:
            if isinstance(message, VoteRequest):
                self._deliver_vote_request(driver, sender, message, local_time)
            else:
                driver.deliver(sender, message, local_time)
        for request in requests:
            driver.request(request)
        if messages_only and inbox and driver.idle(local_time):
            return None
        return self._turn_and_send(member, driver, local_time)

    def _turn_and_send(self, member: SimulatedMember, driver: Driver, local_time: float) -> Turn:
        """Runs a turn, sending a leader's entries before they are written to disk."""
        deferred_messages: Outbox = []
        member.sent_early = 0

        def send(messages: Outbox) -> None:
            is_early = driver.journal.dirty and all(isinstance(message, Append) for _, message in messages)
            if not is_early:
                deferred_messages.extend(messages)
                return
            for receiver, message in messages:
                if member.cut_in_send == 0:
                    self.counts["power cuts between messages"] += 1
                    raise PowerCut
                member.cut_in_send -= member.cut_in_send > 0
                member.sent_early += 1
                self.counts["messages before the sender's own write"] += 1
                self.network.send(member.name, receiver, message)

        turn = driver.turn(local_time, send)
        turn.outbox = deferred_messages
        return turn

    def _turn_failed(self, member: SimulatedMember, fault: PowerCut | MemberFault) -> None:
        if isinstance(fault, PowerCut):
            self._power_cut_during_write(member, member.downtime_seconds)
            return
        if isinstance(fault, LevelUnknown):
            self._stop_old_build(member, fault)
            return
        if not member.disk.broken:
            raise Violation(f"{member.name} stops: {fault}") from fault
        is_disk_full = isinstance(fault, DiskFull)
        self.counts["stops for a full disk" if is_disk_full else "stops for a disk's error"] += 1
        self.stop(member, RESTART_SECONDS if is_disk_full else member.downtime_seconds, str(fault))

    def _power_cut_during_write(self, member: SimulatedMember, seconds: float) -> None:
        if member.disk.cut_at:
            self.counts[f"power cuts at {member.disk.cut_at}"] += 1
            self.counts["power cuts after early messages"] += member.sent_early > 0
        self.power_cut(member, seconds)

    def _deliver_vote_request(self, driver: Driver, sender: str, request: VoteRequest, local_time: float) -> None:
        """Delivers a vote request, and checks that a repeated request gets the same vote again."""
        consensus = driver.consensus
        already_granted = (
            not request.rehearsal
            and (request.term, sender) == (consensus.algorithm.term(), consensus.algorithm.voted_for())
            and (request.handed_over or not consensus.quorum(local_time))
            and consensus.algorithm.role() != "leader"
        )
        driver.deliver(sender, request, local_time)
        if already_granted and (sender, Vote(request.term)) not in consensus.outbox:
            raise Violation(f"{sender} asked again for a vote that it had in term {request.term} and got no answer")

    def _send_turn_output(
        self, member: SimulatedMember, life: int, turn: Turn, answers: list[tuple[object, object, object]]
    ) -> None:
        """Sends the turn's messages and answers, unless a power cut comes first."""
        if member.life != life:
            return
        # PySyncObj's order of vote requests varies between processes, but a seed must be reproducible.
        for receiver, message in sorted(turn.outbox, key=lambda outgoing: outgoing[0]):
            if member.cut_in_send == 0:
                self.counts["power cuts between messages"] += 1
                self.power_cut(member, member.downtime_seconds)
                return
            member.cut_in_send -= member.cut_in_send > 0
            self.network.send(member.name, receiver, message)
        for ticket, outcome, register_state in answers:
            self._answer(member, ticket, outcome, register_state)

    @staticmethod
    def _read_register(driver: Driver, ticket: object) -> tuple[str | None, int]:
        if isinstance(ticket, Attempt) and ticket.task.kind == "read":
            return register_of(driver, ticket.task.register)
        return None, 0

    def _answer(self, member: SimulatedMember, ticket: object, outcome: object, register_state: object) -> None:
        if isinstance(ticket, Attempt):
            delay = self.rng.uniform(0.0005, 0.02)
            self.events.after(delay, ticket.task.client.answered, ticket, outcome, register_state)
        else:
            self.note(f"{member.name} to {ticket}: {outcome or 'done'}")

    # ---- incoming messages and requests -------------------------------------------------------

    def _arrive(self, sender: str, receiver: str, message: Message) -> None:
        member = self.members.get(receiver)
        if member is not None and member.driver is not None:
            member.inbox.append((sender, message))
            self.schedule(member)

    def _on_connection_change(self, sender: str, receiver: str, up: bool) -> None:
        member = self.members[sender]
        if member.driver is not None:
            member.connection_changes.append((receiver, up))
            self.schedule(member)

    def inject(self, receiver: str, message: Message) -> None:
        """Delivers a message from a non-member that has a cluster certificate."""
        self._arrive(NON_MEMBER_ID, receiver, message)

    def ask(self, name: str, request: AnyRequest) -> bool:
        member = self.members[name]
        if member.driver is None:
            return False
        tickets = request.tickets if isinstance(request, ProposeChain) else (request.ticket,)
        for ticket in tickets:
            if isinstance(ticket, Probe):
                ticket.committed_before = self.checks.commit_index
        member.requests.append(request)
        self.schedule(member)
        return True

    # ---- inspection ---------------------------------------------------------------------------

    def leader(self) -> SimulatedMember | None:
        """Returns the leader of the newest term, if any."""
        newest_leader = None
        newest_term = -1
        for member in self.members.values():
            if member.driver is not None and member.driver.consensus.leads:
                term = member.driver.consensus.algorithm.term()
                if term > newest_term:
                    newest_leader = member
                    newest_term = term
        return newest_leader

    def _trace_role(self, member: SimulatedMember, driver: Driver) -> None:
        """Prints the member's role, term and leader if they have changed."""
        consensus = driver.consensus
        state = (consensus.role(), consensus.algorithm.term(), consensus.algorithm.leader_id())
        if state != member.last_traced_state:
            member.last_traced_state = state
            self.note(f"{member.name} is {state[0]} in term {state[1]}, leader {state[2] or 'unknown'}")
