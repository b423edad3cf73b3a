"""Simulates one host, whose disk and clock survive power cuts while its driver does not.

A "driver" (raft/driver.py) holds a member's Raft state and runs its "turns": iterations of the Raft loop, each of which
handles the queued input, writes to disk and sends.
"""

from __future__ import annotations

import random
from dataclasses import dataclass, field

from raft.driver import Driver
from raft.messages import Message
from raft.requests import AnyRequest
from raft.rules import Rules
from raft.settings import Peer, RaftSettings
from raft.simulation.clock import Clock
from raft.simulation.disk import Disk

NEVER = float("inf")


@dataclass(eq=False)
class SimulatedMember:
    """Holds a host's state. While the host is down, `driver` is None and incoming messages are lost."""

    name: str
    settings: RaftSettings
    disk: Disk
    clock: Clock
    random: random.Random
    rules: Rules
    driver: Driver | None = None
    life: int = 0  # incremented at every start and stop
    inbox: list[tuple[str, Message]] = field(default_factory=list)
    connection_changes: list[tuple[str, bool]] = field(default_factory=list)  # not handled yet: (member, is up)
    requests: list[AnyRequest] = field(default_factory=list)
    busy_until: float = 0.0
    turn_at: float = NEVER
    slow_until: float = 0.0  # disk writes are slow until then
    slow_seconds: float = 0.0
    turns_delayed_until: float = 0.0  # every turn is slow until then
    turn_delay_seconds: float = 0.0
    sent_early: int = 0  # messages that this turn sent before its disk write
    cut_in_send: int = -1  # messages until the power is cut; -1: never
    downtime_seconds: float = 0.5  # how long it stays down after a cut in a write
    commit_seen: int = 1  # its commit index when the invariants were last checked
    applied_seen: int = 0  # its applied index when the invariants were last checked
    membership_seen: tuple[Peer, ...] = ()  # the voters at the end of its last turn
    last_traced_state: object = None  # the last state printed by --show
    log_id: int = 0  # the random id of the log on its disk; a new disk gets a new one
    lost_logs: dict[int, dict[int, int]] = field(default_factory=dict)  # lost disks' logs: log id -> index -> term
    _log: dict[int, int] = field(default_factory=dict)  # index -> term of the log on disk, while the host is down

    def start(self, now: float) -> Driver:
        """Loads the state as a daemon does. Raises MemberFault if it is damaged."""
        driver = Driver(self.settings, self.disk.database, self.clock.read(now), self.random.random, self.rules)
        self.driver = driver
        self.life += 1
        self.log_id = driver.journal.log_id
        self.commit_seen = driver.journal.first_index
        self.applied_seen = 0
        self.membership_seen = driver.journal.membership
        self.busy_until = now
        return driver

    def stop(self) -> None:
        """Discards the driver, and with it everything that is not on disk."""
        self.driver = None
        self.life += 1
        self.turn_at = NEVER
        self.cut_in_send = -1
        self.inbox.clear()
        self.connection_changes.clear()
        self.requests.clear()
        self._log = self.disk.log()

    def lose_disk(self) -> None:
        """Empties the disk. The member must be down."""
        self.lost_logs[self.log_id] = self._log
        self._log = {}
        self.log_id = 0
        self.disk.lose_all()

    def holds(self, index: int, term: int, log_id: int) -> bool:
        """Returns whether the entry is durable in the log `log_id` or the store. For a lost log, whether it was."""
        if log_id != self.log_id:
            lost_log = self.lost_logs.get(log_id, {})
            return bool(lost_log) and (index < min(lost_log) or lost_log.get(index) == term)
        if self.driver is not None:
            journal = self.driver.journal
            return index < journal.first_index or journal.term_at(index) == term
        return bool(self._log) and (index < min(self._log) or self._log.get(index) == term)
