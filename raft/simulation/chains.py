"""Simulates a client that proposes chains: batches of writes, each of which requires the one before.

Chains are not retried, because a retry would find the first write done. An unanswered write may or may not take effect.

All writes of a chain go to one "register", a named value in the store. A `Task` here is one such write, not a
container.
"""

from __future__ import annotations

import random
from dataclasses import dataclass, field

from proto import objects_pb2 as objects
from proto.store_pb2 import Transaction, TransactionResult
from raft.errors import NotLeader, Unavailable
from raft.requests import ProposeChain
from raft.simulation.checks import Violation
from raft.simulation.clients import PATIENCE_SECONDS, REGISTERS, Attempt, Hosts, Task
from raft.simulation.events import Events
from raft.simulation.linearizable import Kind, Operation
from raft.simulation.plan import Plan
from raft.transaction import TransactionBuilder, chained_version

LENGTH_MAX = 4
THINK_SECONDS = 0.4  # mean pause between chains; longer than other clients' because a chain has several writes


@dataclass(eq=False)
class ChainClient:
    """Proposes one chain after the other while `active`, as the leader's writer does (daemon/leader/writer.py)."""

    name: str
    events: Events
    rng: random.Random
    plan: Plan
    hosts: Hosts
    active: bool = True
    tasks: list[Task] = field(default_factory=list)
    chain: list[Task] = field(default_factory=list)  # the chain in progress
    _leader: str = ""
    _refused_ids: set[str] = field(default_factory=set)  # ids of requests that reached no log

    @property
    def task(self) -> Task | None:
        """Returns the first task of the pending chain, if any."""
        return self.chain[0] if self.chain else None

    def begin(self) -> None:
        """Proposes the next chain to the last known leader or a random member."""
        if not self.active or self.chain:
            return
        rng = self.rng
        register = self.rng.choice(REGISTERS)
        chain = self.chain
        transactions: list[Transaction] = []
        for position in range(rng.randint(2, LENGTH_MAX)):
            request_id = f"{self.name}-{len(self.tasks)}"
            previous_value = chain[-1].value if chain else None
            kind: Kind = "compare-and-set" if chain else "write"
            transactions.append(_transaction(request_id, register, position))
            chain.append(Task(self, request_id, kind, register, request_id, previous_value, b"", self.events.now))
            self.tasks.append(chain[-1])
        member = self._leader if self._leader and rng.random() < 0.9 else rng.choice(self.plan.names)
        request = ProposeChain(tuple(Attempt(task, member) for task in chain), tuple(transactions))
        self.events.after(rng.uniform(0.0005, 0.02), self._arrive, member, request, chain)
        self.events.after(PATIENCE_SECONDS, self._on_chain_done, chain)  # the client's timeout

    def answered(self, attempt: Attempt, outcome: object, _seen: object) -> None:
        """Handles the answer to one write of a chain, however late it is."""
        task = attempt.task
        if isinstance(outcome, TransactionResult):
            self._leader = attempt.member
            task.succeeded = outcome.code == TransactionResult.OK
            task.returned = self.events.now
            if not task.succeeded:
                raise Violation(f"{task.request_id}, a part of a chain, failed though nothing came between: {outcome}")
        elif isinstance(outcome, NotLeader | Unavailable):
            self._leader = (outcome.leader_id or "") if isinstance(outcome, NotLeader) else ""
            self._refused_ids.add(task.request_id)
        if all(chain_task.succeeded or chain_task.request_id in self._refused_ids for chain_task in self.chain):
            self._on_chain_done(self.chain)

    def history(self) -> list[tuple[str, Operation]]:
        """Returns every operation with its register, except those that were refused."""
        return [
            (
                task.register,
                Operation(task.invoked, task.returned, task.kind, task.value, task.expected, task.succeeded),
            )
            for task in self.tasks
            if task.request_id not in self._refused_ids
        ]

    def _arrive(self, member: str, request: ProposeChain, chain: list[Task]) -> None:
        if not self.hosts.ask(member, request):
            self._leader = ""
            self._refused_ids.update(task.request_id for task in chain)
            self._on_chain_done(chain)

    def _on_chain_done(self, chain: list[Task]) -> None:
        if chain and chain is self.chain:
            self.chain = []
            self.events.after(self.rng.expovariate(1 / THINK_SECONDS), self.begin)


def _transaction(request_id: str, register: str, position: int) -> Transaction:
    tenant = objects.Tenant(meta=objects.Meta(id=register, name=register), description=f"{request_id} ")
    builder = TransactionBuilder()
    if position:
        tenant.meta.version = chained_version(position - 1)
        builder.update(tenant)
    else:
        builder.put(tenant)
    return builder.build(request_id, "chains", 1)
