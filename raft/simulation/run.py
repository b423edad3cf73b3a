"""Runs one plan: a period of faults (the "storm"), then a fault-free period in which the cluster must recover.

A "plan" is the members and the schedule of faults that a seed determines. A member's `driver` holds its Raft state, and
is None while it is down. A client's "task" is one operation on a register, a named value in the store. A "chain" is a
batch of dependent writes.
"""

from __future__ import annotations

import random
from collections import Counter, defaultdict
from dataclasses import dataclass, field

from raft.entry import MEMBERSHIP
from raft.journal import Journal
from raft.messages import VoteRequest
from raft.rules import ALL_RULES, Rules
from raft.simulation.chains import ChainClient
from raft.simulation.checks import Violation
from raft.simulation.clients import LARGE_CHARACTERS, POISON, REGISTERS, Client
from raft.simulation.cluster import Cluster
from raft.simulation.faults import Faults
from raft.simulation.linearizable import Operation, TooComplex, explain
from raft.simulation.member import SimulatedMember
from raft.simulation.plan import Plan

RECOVERY_SECONDS_MAX = 20.0
AWAY_EVERY = 4  # one run in this many isolates a member and lets it return
AWAY_SECONDS = 5.0
VOTE_REQUEST_INTERVAL_SECONDS = 0.3  # between the vote requests of a campaigning non-member


@dataclass(frozen=True)
class Result:
    """Summarises a run. `violation` is empty if all invariants held."""

    violation: str = ""
    operations: int = 0
    committed: int = 0
    terms: int = 0
    counts: Counter[str] = field(default_factory=Counter)  # occurrences by event name
    undecided: int = 0  # registers whose history was too complex to check for linearizability


def run(plan: Plan, rules: Rules = ALL_RULES, show: bool = False) -> Result:
    """Runs a plan to its end or its first violation."""
    cluster = Cluster(plan, rules, show)
    scenario = _Scenario(cluster)
    violation = ""
    undecided = 0
    try:
        try:
            scenario.storm()
            scenario.recover()
            scenario.check_leader_stays()
        except _MajorityLost as error:
            cluster.note(str(error))
            cluster.counts["runs that lost a majority's disks"] = 1
        undecided = scenario.check_linearizability()
    except Violation as error:
        violation = str(error)
        cluster.note(f"VIOLATION: {error}")
    finally:
        cluster.close()
    checks = cluster.checks
    counts = cluster.counts
    counts["elections won"] = len(checks.leaders)
    commands = [command for _, command in checks.committed.values()]
    counts["entries committed"] = len(commands) - 1
    counts["large entries committed"] = sum(len(command) > LARGE_CHARACTERS for command in commands)
    counts["changes of the voters committed"] = sum(command[0] == MEMBERSHIP for command in commands) - 1
    counts["commands that make no sense committed"] = sum(command.startswith(POISON) for command in commands)
    counts["power cuts that tore files"] = sum(member.disk.torn for member in cluster.members.values())
    counts["runs with clocks that drift"] = "drift" in plan.classes
    tasks = [task for client in scenario.clients for task in client.tasks]
    counts["operations acknowledged"] = sum(task.succeeded is not None for task in tasks)
    counts["operations without outcome"] = sum(task.succeeded is None for task in tasks)
    counts["parts of chains acknowledged"] = sum(
        task.succeeded is True
        for client in scenario.clients
        if isinstance(client, ChainClient)
        for task in client.tasks
    )
    counts["current reads"] = sum(task.kind == "read" and task.succeeded is True for task in tasks)
    counts["histories judged"] = len(REGISTERS) - undecided if not violation else 0
    counts["histories too complex to judge"] = undecided
    return Result(violation, len(scenario.operations()), len(checks.committed), len(checks.leaders), counts, undecided)


class _MajorityLost(Exception):
    """Signals that no majority of logs is left. Only `fairway raft recover` could help, and it is not simulated."""


class _Scenario:
    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.events = cluster.events
        self.plan = cluster.plan
        self.faults = Faults(cluster)
        self.clients: list[Client | ChainClient] = [self._client(number) for number in range(self.plan.clients)]
        if "chain" in self.plan.classes:
            rng = random.Random(f"chains {self.plan.seed}")
            self.clients.append(ChainClient("chains", self.events, rng, self.plan, self.cluster))
        for client in self.clients:
            self.events.after(client.rng.random(), client.begin)

    def _client(self, number: int) -> Client:
        name = f"client{number}"
        rng = random.Random(f"{name} {self.plan.seed}")
        return Client(name, self.events, rng, self.plan, self.cluster)

    def storm(self) -> None:
        self.events.run_until(self.plan.storm_seconds)

    def recover(self) -> None:
        """Ends the faults, and checks that a leader emerges, every request ends and all members catch up."""
        self.faults.end()
        for client in self.clients:
            client.active = False
        end = self.events.now + RECOVERY_SECONDS_MAX
        if not self.events.run_until(end, self._is_healthy):
            self._check_majority_of_logs()
            raise Violation(f"not well {RECOVERY_SECONDS_MAX:.0f} s after the last fault: {self._health_problem()}")
        # Run one more operation per client, to prove that the cluster works.
        for client in self.clients:
            client.active = True
            client.begin()
            client.active = False
        if not self.events.run_until(self.events.now + RECOVERY_SECONDS_MAX, self._is_healthy):
            self._check_majority_of_logs()
            raise Violation(f"requests after the storm hang: {self._health_problem()}")

    def check_leader_stays(self) -> None:
        """Checks that neither a campaigning non-member nor a returning member deposes the leader."""
        if not (self.plan.has_non_member or self.plan.seed % AWAY_EVERY == 0):
            return
        # First wait until every member that lost its disk is a voter again. Until then it may get no heartbeats, so a
        # non-member can raise its term. That term would rightly depose the leader once replication to it starts.
        if not self.events.run_until(self.events.now + RECOVERY_SECONDS_MAX, self._is_repaired):
            self._check_majority_of_logs()
            raise Violation(f"votes of lost disks are not given anew: {self._repair_problem()}")
        self.events.run_until(self.events.now + 1.0)
        leader = self.cluster.leader()
        if leader is None or leader.driver is None:
            raise Violation("there is no leader in fine weather")
        term = leader.driver.consensus.algorithm.term()
        if self.plan.has_non_member:
            for number in range(5):
                self.events.after(
                    number * VOTE_REQUEST_INTERVAL_SECONDS, self._campaign_as_non_member, term + 1 + number
                )
            self.events.run_until(self.events.now + 5 * VOTE_REQUEST_INTERVAL_SECONDS + 0.2)
        if self.plan.seed % AWAY_EVERY == 0 and len(leader.driver.consensus.voters) > 2:
            self._isolate_follower(leader)
        current_leader = self.cluster.leader()
        if current_leader is not leader or leader.driver.consensus.algorithm.term() != term:
            raise Violation(f"{leader.name}, leader of term {term}, was deposed in fine weather")
        if not self.events.run_until(self.events.now + RECOVERY_SECONDS_MAX, self._is_healthy):
            raise Violation(f"not well after a calm time: {self._health_problem()}")

    def _campaign_as_non_member(self, term: int) -> None:
        for name in self.plan.names:
            self.cluster.inject(name, VoteRequest(term, 10**6, term))

    def _isolate_follower(self, leader: SimulatedMember) -> None:
        assert leader.driver is not None
        isolated_name = next(name for name in sorted(leader.driver.consensus.voters) if name != leader.name)
        for other in self.plan.names:
            if other != isolated_name:
                self.cluster.network.block(isolated_name, other, AWAY_SECONDS, False)
                self.cluster.network.block(other, isolated_name, AWAY_SECONDS, False)
        self.events.run_until(self.events.now + AWAY_SECONDS + 3.0)

    def _check_majority_of_logs(self) -> None:
        """Raises _MajorityLost if the newest known membership has no majority of intact logs, so that nobody can lead.

        A member may lose its disk between its reply and the entry that adds it as a voter or removes another.
        """
        drivers = [member.driver for member in self.cluster.members.values() if member.driver is not None]
        journals = [driver.journal for driver in drivers if driver.journal.membership]
        newest = max(journals, key=_position_of_membership)
        lost_voters = [peer.node_id for peer in newest.membership if self.cluster.lost(peer)]
        if 2 * len(lost_voters) >= len(newest.membership):
            raise _MajorityLost(
                f"{', '.join(lost_voters)} lost their disks, of {len(newest.membership)} voters: no majority is left"
            )

    # ---- verdict ------------------------------------------------------------------------------

    def _is_healthy(self) -> bool:
        return not self._health_problem()

    def _is_repaired(self) -> bool:
        return not self._repair_problem()

    def _repair_problem(self) -> str:
        if self.faults.repairing:
            return f"{', '.join(sorted(self.faults.repairing))} did not get a vote"
        return self._health_problem()

    def _health_problem(self) -> str:
        if waiting_clients := [client.name for client in self.clients if client.task is not None]:
            return f"{', '.join(waiting_clients)} got no answer"
        leader = self.cluster.leader()
        if leader is None or leader.driver is None:
            return "there is no leader"
        consensus = leader.driver.consensus
        last_index = leader.driver.journal.last_index
        if consensus.algorithm.commit_index() != last_index:
            return f"{leader.name} has entries that are not committed"
        for name in sorted(consensus.voters | consensus.learners.keys()):
            driver = self.cluster.members[name].driver
            if driver is None or driver.consensus.algorithm.applied_index() != last_index:
                return f"{name} has not applied entry {last_index}"
        return ""

    def operations(self) -> list[tuple[str, Operation]]:
        return [entry for client in self.clients for entry in client.history()]

    def check_linearizability(self) -> int:
        """Checks that each register is linearizable, and returns how many were too complex to check."""
        by_register: dict[str, list[Operation]] = defaultdict(list)
        for register, operation in self.operations():
            by_register[register].append(operation)
        undecided = 0
        for register, history in by_register.items():
            try:
                if explain(history) is None:
                    raise Violation(f"the history of {register} is not linearizable: {_format_history(history)}")
            except TooComplex:
                undecided += 1
        return undecided


def _position_of_membership(journal: Journal) -> tuple[int, int]:
    """Returns the term and index of the membership's entry, or of the log's oldest entry after a compaction."""
    index = max(journal.membership_index, journal.first_index)
    return journal.term_at(index) or 0, index


def _format_history(history: list[Operation]) -> str:
    lines = []
    for operation in sorted(history, key=lambda operation: operation.invoked):
        outcome = {True: "", False: " refused", None: " unknown"}[operation.succeeded]
        change = (
            f"{operation.expected} -> {operation.value}"
            if operation.kind == "compare-and-set"
            else f"{operation.value}"
        )
        lines.append(f"\n    {operation.invoked:8.3f} to {operation.returned:8.3f}  {operation.kind} {change}{outcome}")
    return "".join(lines)
