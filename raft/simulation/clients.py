"""Simulates clients that read, write and compare-and-set a few registers, and record their history.

A client normally retries an operation with the same request id until it knows the outcome: across leader changes and
restarts, and sometimes on two members at once.

A register is a Tenant object in the store, whose description holds the value. A `Task` here is one client operation,
not a container. A "ticket" is the object that a member returns with its answer, to identify the request.
"""

from __future__ import annotations

import random
from dataclasses import dataclass, field
from typing import Protocol

from proto import objects_pb2 as objects
from proto.store_pb2 import TransactionResult
from raft.driver import Driver
from raft.entry import TRANSACTION, transaction_command
from raft.errors import NotLeader
from raft.requests import AnyRequest, Propose, ReadBarrier, Request
from raft.simulation.events import Events
from raft.simulation.linearizable import FOREVER, Kind, Operation
from raft.simulation.plan import Plan
from raft.transaction import TransactionBuilder

REGISTERS = ("r1", "r2", "r3")
PATIENCE_SECONDS = 1.0  # how long a client waits for an answer
THINK_SECONDS = 0.08  # mean pause between operations
GIVES_UP_SHARE = 0.03  # probability of abandoning an operation after a failed attempt
LARGE_CHARACTERS = 6000  # the padding of a large write
POISON = bytes([TRANSACTION]) + b"\xff"  # prefix of an unparsable command


class Hosts(Protocol):
    """Gives clients access to the cluster."""

    def ask(self, name: str, request: AnyRequest) -> bool:
        """Submits a request to a host. Returns False if the host is down."""
        ...


class AnswerReceiver(Protocol):
    """Receives the answers to requests."""

    def answered(self, attempt: Attempt, outcome: object, seen: tuple[str | None, int]) -> None:
        """Handles an answer. For a read, `seen` is the register's value and version."""
        ...


@dataclass(eq=False)
class Task:
    """Tracks one operation of one client, from its first attempt to its outcome."""

    client: AnswerReceiver
    request_id: str
    kind: Kind
    register: str
    value: str | None
    expected: str | None
    command: bytes
    invoked: float
    returned: float = FOREVER
    succeeded: bool | None = None
    poison: bool = False  # the command is deliberately unparsable


@dataclass(eq=False)
class Probe:
    """Serves as the ticket of a linearizable read, so that the checks can detect a stale answer."""

    committed_before: int = field(default=0, kw_only=True)  # the cluster's commit index when the read arrived


@dataclass(eq=False)
class Attempt(Probe):
    """Serves as the ticket of one request."""

    task: Task
    member: str

    @property
    def request_id(self) -> str:
        return self.task.request_id


@dataclass(eq=False)
class Client:
    """Runs one operation after another while `active`."""

    name: str
    events: Events
    rng: random.Random
    plan: Plan
    hosts: Hosts
    active: bool = True
    task: Task | None = None
    tasks: list[Task] = field(default_factory=list)
    _leader: str = ""
    _register_states: dict[str, tuple[str | None, int]] = field(default_factory=dict)  # value and version last seen
    _attempt_count: int = 0

    def begin(self) -> None:
        """Starts the next operation."""
        if not self.active or self.task is not None:
            return
        number = len(self.tasks)
        rng = self.rng
        register = rng.choice(REGISTERS)
        request_id = f"{self.name}-{number}"
        kind: Kind = rng.choice(("read", "write", "compare-and-set", "compare-and-set"))
        last_value, version = self._register_states.get(register, (None, 0))
        value = None
        command = b""
        poison = False
        if kind != "read":
            value = request_id
            padding = "." * LARGE_CHARACTERS if rng.random() < self.plan.large_share else ""
            tenant = objects.Tenant(meta=objects.Meta(id=register, name=register), description=f"{value} {padding}")
            builder = TransactionBuilder()
            if kind == "write":
                builder.put(tenant)
            elif version:
                tenant.meta.version = version
                builder.update(tenant)
            else:
                builder.create(tenant)
            command = transaction_command(builder.build(request_id, self.name, 1))
            poison = rng.random() < self.plan.poison_share
            if poison:
                command = POISON + b"\xff" * rng.randint(0, 8)
        expected = last_value if kind == "compare-and-set" else None
        self.task = Task(self, request_id, kind, register, value, expected, command, self.events.now, poison=poison)
        self.tasks.append(self.task)
        self._send_attempt(self.task)

    def answered(self, attempt: Attempt, outcome: object, seen: tuple[str | None, int]) -> None:
        """Handles an answer. For a read, `seen` is the register's value and version."""
        task = attempt.task
        if task is not self.task:
            return
        if isinstance(outcome, TransactionResult):
            self._leader = attempt.member
            task.succeeded = outcome.code == TransactionResult.OK
            if task.succeeded:
                self._register_states[task.register] = (task.value, outcome.revision)
            self._on_done(task)
        elif outcome is None:
            self._leader = attempt.member
            task.value = seen[0]
            task.succeeded = True
            self._register_states[task.register] = seen
            self._on_done(task)
        else:
            self._leader = (outcome.leader_id or "") if isinstance(outcome, NotLeader) else ""
            self.events.after(self.rng.uniform(0.01, 0.15), self._retry, task, self._attempt_count)

    def history(self) -> list[tuple[str, Operation]]:
        """Returns the operations with their registers, except unanswered reads and unparsable commands."""
        return [
            (
                task.register,
                Operation(task.invoked, task.returned, task.kind, task.value, task.expected, task.succeeded),
            )
            for task in self.tasks
            if not task.poison and (task.kind != "read" or task.succeeded)
        ]

    def _on_done(self, task: Task) -> None:
        task.returned = self.events.now
        self.task = None
        self.events.after(self.rng.expovariate(1 / THINK_SECONDS), self.begin)

    def _send_attempt(self, task: Task) -> None:
        self._attempt_count += 1
        send_twice = self.rng.random() < 0.05
        for _ in range(2 if send_twice else 1):
            member = self._leader if self._leader and self.rng.random() < 0.9 else self.rng.choice(self.plan.names)
            attempt = Attempt(task, member)
            request = ReadBarrier(attempt) if task.kind == "read" else Propose(attempt, task.command)
            self.events.after(self.rng.uniform(0.0005, 0.02), self._arrive, member, request, task, self._attempt_count)
        self.events.after(PATIENCE_SECONDS, self._retry, task, self._attempt_count)

    def _arrive(self, member: str, request: Request, task: Task, attempts: int) -> None:
        if not self.hosts.ask(member, request):
            self._leader = ""
            self.events.after(self.rng.uniform(0.01, 0.1), self._retry, task, attempts)

    def _retry(self, task: Task, attempts: int) -> None:
        if task is not self.task or attempts != self._attempt_count:
            return
        if self.active and self.rng.random() < GIVES_UP_SHARE:
            # The abandoned operation may still take effect at any time.
            self.task = None
            self.events.after(self.rng.expovariate(1 / THINK_SECONDS), self.begin)
            return
        self._send_attempt(task)


def register_of(driver: Driver, register: str) -> tuple[str | None, int]:
    """Returns a register's value and version in a member's store."""
    stored = driver.store.get(objects.Tenant, register)
    return (stored.description.split(" ", 1)[0], stored.meta.version) if stored is not None else (None, 0)
