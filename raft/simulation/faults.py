"""Injects the faults of a plan at their scheduled times.

plan.py lists the kinds of faults. To "echo" is to deliver old messages again, and a "probe" is a linearizable read. A
`Follow` request makes the leader start or stop replicating to a member without a vote. `rehearsal` marks a pre-vote. A
member's `driver` holds its Raft state, and is None while the member is down.
"""

from __future__ import annotations

import random

from proto import objects_pb2 as objects
from raft.cluster_level import feature_level_of
from raft.driver import Driver
from raft.entry import transaction_command
from raft.errors import MemberFault
from raft.messages import AppendReply, StaleTerm, Vote, VoteRequest
from raft.requests import AddVoter, Follow, HandOver, Propose, ReadBarrier, RemoveVoter
from raft.settings import Peer
from raft.simulation.checks import Violation
from raft.simulation.clients import Probe
from raft.simulation.cluster import NEWER_LEVEL, Cluster
from raft.simulation.member import SimulatedMember
from raft.simulation.plan import Fault
from raft.transaction import TransactionBuilder

NON_MEMBER_INTERVAL_SECONDS = 0.15  # interval of messages from a non-member
BURST_REQUESTS = 120
ECHO_MESSAGES = 200  # old messages that are delivered again
PROBES = 25  # linearizable reads sent to an isolated leader
VOTERS_MIN = 3
STATEMENTS_OF_WRITE = 8  # a leader's disk write rarely has more SQL statements
FOLLOW_AFTER_SECONDS = 0.5
REPAIR_SECONDS = (0.3, 3.0)  # the range of delays until a voter that lost its disk is removed and added again
REPAIR_AGAIN_SECONDS = 0.5  # the retry interval of that repair
LEVEL_AGAIN_SECONDS = 0.5  # the retry interval for raising the cluster's feature level
FOLLOW_SHARE = 0.4  # share of Follow requests among the changes that concern a member without a vote


class Faults:
    """Schedules all faults, and injects them until `end` is called."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._events = cluster.events
        self._plan = cluster.plan
        self._rng = random.Random(f"faults {self._plan.seed}")
        self._ended = False
        self._bursts = 0
        self.repairing: set[str] = set()  # members that lost their disks and await removal and re-adding
        for fault in self._plan.faults:
            self._events.at(fault.at, self._inject, fault)
        if self._plan.voters == 1:
            for name in self._plan.names:
                self._events.after(FOLLOW_AFTER_SECONDS, self._follow, name)
        if self._plan.older:
            self._events.at(self._plan.newer_at, self._use_newer_level, 0)
        if self._plan.has_non_member:
            self._events.after(NON_MEMBER_INTERVAL_SECONDS, self._send_from_non_member)

    def end(self) -> None:
        """Ends all faults: heals the network, disks and clocks, and starts every host."""
        self._ended = self._cluster.calm = True
        cluster = self._cluster
        cluster.note("the faults are over")
        cluster.network.heal()
        for member in cluster.members.values():
            member.disk.full = member.disk.error_next = False
            member.disk.cut_in_statements = 0
            member.slow_until = member.turns_delayed_until = 0.0
            member.cut_in_send = -1
            if member.driver is None:
                cluster.upgrade(member)
            member.clock.calm(self._events.now)
            cluster.start(member)
        for member in cluster.members.values():
            for other in cluster.members.values():
                if member is not other:
                    # Reopen every connection, as happens after a long silence.
                    cluster.disconnect(member.name, other.name)
                    cluster.connect_soon(member.name, other.name)
            cluster.schedule(member)

    # ---- one fault ----------------------------------------------------------------------------

    def _inject(self, fault: Fault) -> None:
        if self._ended:
            return
        self._cluster.note(f"fault: {fault}")
        self._cluster.counts[f"fault {fault.kind}"] += 1
        cluster = self._cluster
        member = cluster.members[fault.member]
        match fault.kind:
            case "partition":
                self._partition(fault)
            case "one-way":
                cluster.network.block(fault.member, fault.other, fault.seconds, fault.flag)
            case "flapping":
                self._flap(fault, fault.number)
            case "break":
                cluster.disconnect(fault.member, fault.other)
                self._events.after(fault.seconds, cluster.connect_soon, fault.member, fault.other)
            case "power-cut" if member.driver is not None:
                cluster.power_cut(member, fault.seconds)
            case "restart" if member.driver is not None:
                cluster.stop(member, fault.seconds, "it is restarted")
            case "blackout":
                for host in cluster.members.values():
                    if host.driver is not None:
                        cluster.power_cut(host, fault.seconds * self._rng.uniform(0.5, 1.5))
            case "cut-in-write":
                self._arm_power_cut_in_write(member, fault)
            case "cut-in-send":
                member.downtime_seconds = fault.seconds
                member.cut_in_send = fault.number
            case "disk-full":
                member.disk.full = True
                self._events.after(fault.seconds, self._free_disk_space, member)
            case "disk-error":
                member.downtime_seconds = fault.seconds
                member.disk.error_next = True
                member.disk.kept = fault.flag
            case "disk-slow":
                member.slow_until = self._events.now + fault.seconds
                member.slow_seconds = fault.number / 1000
            case "disk-lost":
                self._lose_disk(member, fault)
            case "rot":
                self._corrupt_disk(member, fault)
            case "pause":
                member.busy_until = max(member.busy_until, self._events.now + fault.seconds)
            case "slow-member":
                member.turns_delayed_until = self._events.now + fault.seconds
                member.turn_delay_seconds = fault.number / 1000
            case "clock-jump":
                member.clock.jump(fault.seconds)
                member.turn_at = float("inf")
                cluster.schedule(member)
            case "membership":
                self._change_members(member, fault.flag)
            case "echo":
                cluster.network.echo(fault.member, fault.number)
            case "comeback":
                self._depose_and_reelect_leader(fault)
            case "hand-over":
                self._ask_leader(HandOver("operator: hand over", fault.member))

    def _partition(self, fault: Fault) -> None:
        """Partitions the member and `number` - 1 others from the rest."""
        names = list(self._cluster.plan.names)
        start = names.index(fault.member)
        isolated_names = {names[(start + offset) % len(names)] for offset in range(min(fault.number, len(names) - 1))}
        for name in isolated_names:
            for other in set(names) - isolated_names:
                self._cluster.network.block(name, other, fault.seconds, fault.flag)
                self._cluster.network.block(other, name, fault.seconds, fault.flag)

    def _arm_power_cut_in_write(self, member: SimulatedMember, fault: Fault) -> None:
        """Schedules a power cut at a later SQL statement.

        One cut in three hits the leader while its entries are in flight.
        """
        leader = self._cluster.leader()
        number = fault.number
        if number > STATEMENTS_OF_WRITE and leader is not None:
            member = leader
            number = (number - 1) % STATEMENTS_OF_WRITE + 1
        member.downtime_seconds = fault.seconds
        member.disk.cut_in_statements = number
        member.disk.kept = fault.flag

    def _depose_and_reelect_leader(self, fault: Fault) -> None:
        """Isolates the leader until it is deposed, then makes it lead again.

        With five or more voters, one follower is isolated with it. The leader keeps receiving requests meanwhile. In
        its second term that follower is unreachable, and delayed replies from the first term arrive.
        """
        cluster = self._cluster
        leader = self._cluster.leader()
        if leader is None or leader.driver is None or leader.driver.consensus.voters == {leader.name}:
            return
        voters = sorted(leader.driver.consensus.voters - {leader.name})
        follower = self._rng.choice(voters)
        isolated_names = {leader.name, follower} if len(voters) >= 4 else {leader.name}
        for name in isolated_names:
            for other in set(cluster.plan.names) - isolated_names:
                cluster.network.block(name, other, fault.seconds, False)
                cluster.network.block(other, name, fault.seconds, False)
        for number in range(PROBES):
            self._events.after(fault.seconds * number / PROBES, self._send_probe, leader.name)
        if len(isolated_names) == 2:
            self._events.after(0.2, self._send_write_burst, leader)
        return_after_s = fault.seconds + 0.6
        self._events.after(return_after_s, self._ask_leader, HandOver("operator: come back", leader.name))
        self._events.after(return_after_s + 0.3, self._isolate_and_echo, leader, follower)

    def _send_probe(self, name: str) -> None:
        if not self._ended:
            self._cluster.ask(name, ReadBarrier(Probe()))

    def _send_write_burst(self, leader: SimulatedMember) -> None:
        self._bursts += 1
        for number in range(BURST_REQUESTS):
            request_id = f"burst{self._bursts}-{number}"
            tenant = objects.Tenant(meta=objects.Meta(id="burst", name="burst"), description=request_id)
            command = transaction_command(TransactionBuilder().put(tenant).build(request_id, "burst", 1))
            self._cluster.ask(leader.name, Propose(request_id, command))

    def _isolate_and_echo(self, leader: SimulatedMember, follower: str) -> None:
        if self._ended:
            return
        for name, other in ((leader.name, follower), (follower, leader.name)):
            self._cluster.network.block(name, other, 1.0, False)
        for moment in range(1, 5):
            self._events.after(0.2 * moment, self._echo, leader.name, follower)

    def _echo(self, name: str, sender: str) -> None:
        if not self._ended:
            self._cluster.network.echo(name, ECHO_MESSAGES, sender)

    def _flap(self, fault: Fault, times: int) -> None:
        if self._ended or not times:
            return
        period_s = fault.seconds / fault.number
        cluster = self._cluster
        if fault.flag:
            cluster.disconnect(fault.member, fault.other)
            self._events.after(period_s / 2, cluster.connect_soon, fault.member, fault.other)
        else:
            cluster.network.block(fault.member, fault.other, period_s / 2, False)
        self._events.after(period_s, self._flap, fault, times - 1)

    def _free_disk_space(self, member: SimulatedMember) -> None:
        member.disk.full = False

    def _corrupt_disk(self, member: SimulatedMember, fault: Fault) -> None:
        """Checks that a corrupt copy of the disk is refused, then restarts the member with the intact disk."""
        corrupt_copy = member.disk.corrupted_copy(self._rng, fault.flag)
        if corrupt_copy is None:
            return
        self._cluster.counts["damaged disks refused"] += 1
        try:
            Driver(member.settings, corrupt_copy, 0.0, lambda: 0.5, member.rules)
        except MemberFault:
            pass
        else:
            raise Violation(f"{member.name} starts from a state that is damaged or incomplete")
        finally:
            corrupt_copy.close()
        if member.driver is not None:
            self._cluster.stop(member, fault.seconds, "its state was damaged")

    def _lose_disk(self, member: SimulatedMember, fault: Fault) -> None:
        if self._cluster.lose_disk(member, fault.seconds):
            self.repairing.add(member.name)
            self._events.after(fault.seconds + self._rng.uniform(*REPAIR_SECONDS), self._repair, member)

    def _repair(self, member: SimulatedMember) -> None:
        """Removes and re-adds a voter that lost its log, as an operator would. Retries even after the faults end."""
        leader = self._cluster.leader()
        if leader is not None and leader.driver is not None and member.log_id:
            log_id = leader.driver.consensus.log_ids.get(member.name)
            if log_id == member.log_id:
                self.repairing.discard(member.name)
                return
            peer = Peer(member.name, "", 1)
            add = AddVoter("operator: repaired", peer)
            remove = RemoveVoter("operator: lost", member.name)
            self._cluster.ask(leader.name, add if log_id is None else remove)
        self._events.after(REPAIR_AGAIN_SECONDS, self._repair, member)

    def _change_members(self, member: SimulatedMember, add: bool) -> None:
        leader = self._cluster.leader()
        if leader is None or leader.driver is None:
            return
        voters = leader.driver.consensus.voters
        if member.name not in voters and self._rng.random() < FOLLOW_SHARE:
            self._follow(member.name, add)
        elif member.name not in voters:
            self._ask_leader(AddVoter(f"operator: add {member.name}", Peer(member.name, "", 1)))
        elif len(voters) > VOTERS_MIN or (add and len(voters) > 1):
            self._ask_leader(RemoveVoter(f"operator: remove {member.name}", member.name))

    def _follow(self, name: str, wanted: bool = True) -> None:
        self._ask_leader(Follow(f"operator: {name} follows", Peer(name, "", 1), wanted))

    def _ask_leader(self, request: AddVoter | Follow | RemoveVoter | HandOver) -> None:
        leader = self._cluster.leader()
        if leader is not None and not self._ended:
            self._cluster.ask(leader.name, request)

    def _use_newer_level(self, attempt: int) -> None:
        """Raises the cluster's feature level (raft/features.py) although some members run a build that is too old.

        It retries until that succeeds.
        """
        leader = self._cluster.leader()
        if self._ended or (
            leader is not None and leader.driver is not None and feature_level_of(leader.driver.store) > 1
        ):
            return
        if leader is not None:
            cluster = objects.Cluster(meta=objects.Meta(id="cluster", name="cluster"), feature_level=NEWER_LEVEL)
            request_id = f"level-{attempt}"
            command = transaction_command(TransactionBuilder().put(cluster).build(request_id, "operator", 1))
            self._cluster.ask(leader.name, Propose(request_id, command))
        self._events.after(LEVEL_AGAIN_SECONDS, self._use_newer_level, attempt + 1)

    # ---- messages from a non-member -----------------------------------------------------------

    def _send_from_non_member(self) -> None:
        """Sends a message such as a removed member would send if it had not learned of its removal."""
        if self._ended:
            return
        rng = self._rng
        self._events.after(rng.expovariate(1 / NON_MEMBER_INTERVAL_SECONDS), self._send_from_non_member)
        member = self._cluster.members[rng.choice(self._plan.names)]
        candidates = [
            host
            for host in self._cluster.members.values()
            if host.driver is not None and host.driver.consensus.algorithm.role() == "candidate"
        ]
        if candidates:
            member = rng.choice(candidates)
        if member.driver is None:
            return
        algorithm = member.driver.consensus.algorithm
        last_index = member.driver.journal.last_index
        message = rng.choice(
            (
                Vote(algorithm.term()),
                Vote(algorithm.term() + 1, rehearsal=True),
                VoteRequest(algorithm.term() + rng.randint(0, 3), last_index + rng.randint(-2, 2), algorithm.term()),
                AppendReply(algorithm.term(), last_index + 1, True, False, 10**6),
                StaleTerm(algorithm.term() + 5),
            )
        )
        self._cluster.counts["messages of strangers"] += 1
        self._cluster.inject(member.name, message)
