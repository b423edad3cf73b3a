"""Simulates clients that read, write and compare-and-set a few registers, and record their history.

A client normally retries an operation with the same request id until it knows the outcome: across leader changes and
restarts, and sometimes on two members at once.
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
from raft.requests import Asked, Propose, ReadBarrier, Request
from raft.simulation.events import Events
from raft.simulation.linearizable import FOREVER, Kind, Operation
from raft.simulation.plan import Plan
from raft.transaction import TransactionBuilder

REGISTERS = ("r1", "r2", "r3")
PATIENCE_SECONDS = 1.0
THINK_SECONDS = 0.08
GIVES_UP_SHARE = 0.03  # probability of giving up after a failed attempt
LARGE_CHARACTERS = 6000
POISON = bytes([TRANSACTION]) + b"\xff"  # prefix of an unparsable command


class Hosts(Protocol):
    """Gives clients access to the cluster."""

    def ask(self, name: str, request: Asked) -> bool:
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
    poison: bool = False


@dataclass(eq=False)
class Probe:
    """Serves as the ticket of a linearizable read, so that the checks can detect a stale answer."""

    committed_before: int = field(default=0, kw_only=True)  # newest committed entry of the cluster when it arrived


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
    dice: random.Random
    plan: Plan
    hosts: Hosts
    active: bool = True
    task: Task | None = None
    tasks: list[Task] = field(default_factory=list)
    _leader: str = ""
    _seen: dict[str, tuple[str | None, int]] = field(default_factory=dict)  # value and version last seen
    _attempts: int = 0

    def begin(self) -> None:
        """Starts the next operation."""
        if not self.active or self.task is not None:
            return
        number = len(self.tasks)
        dice = self.dice
        register = dice.choice(REGISTERS)
        request_id = f"{self.name}-{number}"
        kind: Kind = dice.choice(("read", "write", "compare-and-set", "compare-and-set"))
        known, version = self._seen.get(register, (None, 0))
        value = None
        command = b""
        poison = False
        if kind != "read":
            value = request_id
            filling = "." * LARGE_CHARACTERS if dice.random() < self.plan.large_share else ""
            wanted = objects.Tenant(meta=objects.Meta(id=register, name=register), description=f"{value} {filling}")
            builder = TransactionBuilder()
            if kind == "write":
                builder.put(wanted)
            elif version:
                wanted.meta.version = version
                builder.update(wanted)
            else:
                builder.create(wanted)
            command = transaction_command(builder.build(request_id, self.name, 1))
            poison = dice.random() < self.plan.poison_share
            if poison:
                command = POISON + b"\xff" * dice.randint(0, 8)
        expected = known if kind == "compare-and-set" else None
        self.task = Task(self, request_id, kind, register, value, expected, command, self.events.now, poison=poison)
        self.tasks.append(self.task)
        self._try(self.task)

    def answered(self, attempt: Attempt, outcome: object, seen: tuple[str | None, int]) -> None:
        """Handles an answer. For a read, `seen` is the register's value and version."""
        task = attempt.task
        if task is not self.task:
            return
        if isinstance(outcome, TransactionResult):
            self._leader = attempt.member
            task.succeeded = outcome.code == TransactionResult.OK
            if task.succeeded:
                self._seen[task.register] = (task.value, outcome.revision)
            self._on_done(task)
        elif outcome is None:
            self._leader = attempt.member
            task.value = seen[0]
            task.succeeded = True
            self._seen[task.register] = seen
            self._on_done(task)
        else:
            self._leader = (outcome.leader_id or "") if isinstance(outcome, NotLeader) else ""
            self.events.after(self.dice.uniform(0.01, 0.15), self._try_again, task, self._attempts)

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
        self.events.after(self.dice.expovariate(1 / THINK_SECONDS), self.begin)

    def _try(self, task: Task) -> None:
        self._attempts += 1
        twice = self.dice.random() < 0.05
        for _ in range(2 if twice else 1):
            member = self._leader if self._leader and self.dice.random() < 0.9 else self.dice.choice(self.plan.names)
            attempt = Attempt(task, member)
            request = ReadBarrier(attempt) if task.kind == "read" else Propose(attempt, task.command)
            self.events.after(self.dice.uniform(0.0005, 0.02), self._arrive, member, request, task, self._attempts)
        self.events.after(PATIENCE_SECONDS, self._try_again, task, self._attempts)

    def _arrive(self, member: str, request: Request, task: Task, attempts: int) -> None:
        if not self.hosts.ask(member, request):
            self._leader = ""
            self.events.after(self.dice.uniform(0.01, 0.1), self._try_again, task, attempts)

    def _try_again(self, task: Task, attempts: int) -> None:
        if task is not self.task or attempts != self._attempts:
            return
        if self.active and self.dice.random() < GIVES_UP_SHARE:
            # The abandoned operation may still take effect at any time.
            self.task = None
            self.events.after(self.dice.expovariate(1 / THINK_SECONDS), self.begin)
            return
        self._try(task)


def register_of(driver: Driver, register: str) -> tuple[str | None, int]:
    """Returns a register's value and version in a member's store."""
    stored = driver.store.get(objects.Tenant, register)
    return (stored.description.split(" ", 1)[0], stored.meta.version) if stored is not None else (None, 0)
