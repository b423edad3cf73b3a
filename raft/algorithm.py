"""Adapts PySyncObj 0.3.17, leaving out its threads, sockets, pickles, dumps and replication.

PySyncObj still handles terms, roles, campaigns, counting and granting votes, accepting the entries that the message
filter (the "guard", raft/guard.py) lets through, the leader's commit rule, and stepping down without a majority. Names
that begin with `_SyncObj__` are private to it, which is why its version is pinned exactly.

These parts are overridden:
- Sending entries. PySyncObj sends a lagging member the whole log at once, and splits large entries into chunks that its
  receiver joins wrongly. raft/replication.py sends within a window instead.
- Applying. PySyncObj applies entries before they are on disk, and stops permanently at one that raises. raft/driver.py
  applies them instead, once they are durable.
- Dumps (snapshots) and membership. PySyncObj pickles its own objects; see raft/snapshot.py and raft/entry.py instead.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Collection
from typing import Any

import pysyncobj.syncobj
from pysyncobj.node import Node
from pysyncobj.syncobj import _RAFT_STATE, SyncObj, SyncObjConf
from pysyncobj.transport import Transport

from raft.ambient import ambient
from raft.errors import MemberFault
from raft.guard import PySyncObjMessage
from raft.journal import Journal
from raft.settings import RaftSettings

Send = Callable[[str, PySyncObjMessage], None]

_ROLES = {_RAFT_STATE.FOLLOWER: "follower", _RAFT_STATE.CANDIDATE: "candidate", _RAFT_STATE.LEADER: "leader"}
_LEADER: int = _RAFT_STATE.LEADER
LONG_AGO = float("-inf")


class _Member(Node):  # type: ignore[misc]
    """Identifies a member to PySyncObj. Compares by identity for speed: each message takes dozens of lookups."""

    __hash__ = object.__hash__
    __eq__ = object.__eq__
    __ne__ = object.__ne__


@functools.cache  # bounded: only members of the cluster are passed to PySyncObj
def node_of(member: str) -> Node:
    """Returns PySyncObj's Node for a member id, always the same object."""
    return _Member(member)


class _Outbox(Transport):  # type: ignore[misc]
    """Passes PySyncObj's outgoing messages to a callback."""

    def __init__(self, send: Send) -> None:
        super().__init__(None, None, [])
        self._send = send

    def send(self, node: Node, message: PySyncObjMessage) -> bool:
        self._send(node.id, message)
        return True


class _NoPoller:
    def poll(self, _timeout: float) -> None:
        """Does nothing, because PySyncObj has no sockets here."""


class Algorithm(SyncObj):  # type: ignore[misc]
    """Implements one member's consensus state machine.

    Every call runs within `ambient(now, random)`, which gives PySyncObj its time and its random numbers.
    """

    _SyncObj__raftState: int
    _SyncObj__raftCurrentTerm: int
    _SyncObj__raftCommitIndex: int
    _SyncObj__raftLastApplied: int
    _SyncObj__raftElectionDeadline: float
    _SyncObj__newAppendEntriesTime: float
    _SyncObj__raftNextIndex: dict[Node, int]
    _SyncObj__raftMatchIndex: dict[Node, int]
    _SyncObj__lastResponseTime: dict[Node, float]

    def __init__(self, settings: RaftSettings, journal: Journal, applied_index: int, send: Send) -> None:
        self._outbox = _Outbox(send)
        self._replicate: Callable[[], float] = lambda: settings.heartbeat_ms / 1000
        self._settings = settings
        configuration = self._configuration = SyncObjConf(
            autoTick=False,
            raftMinTimeout=settings.election_ms_min / 1000,
            raftMaxTimeout=settings.election_ms_max / 1000,
            appendEntriesPeriod=settings.heartbeat_ms / 1000,
            leaderFallbackTimeout=settings.leader_silence_ms_max / 1000,
            connectionTimeout=settings.election_ms_max / 1000,
        )
        super().__init__(node_of(settings.node_id), [], conf=configuration, transport=self._outbox)
        self._poller = _NoPoller()
        # Replace the values that PySyncObj's constructor read from its own empty log.
        self._SyncObj__raftLog = journal
        self._SyncObj__raftCurrentTerm = journal.getCurrentTerm()
        self._SyncObj__votedForNodeId = journal.getVotedForNodeId()
        self._SyncObj__raftCommitIndex = max(journal.getRaftCommitIndex(), applied_index)
        journal.setRaftCommitIndex(self._SyncObj__raftCommitIndex)
        self._SyncObj__raftLastApplied = applied_index

    # ---- overridden pieces of PySyncObj ---------------------------------------------------------

    def _SyncObj__sendAppendEntries(self) -> None:
        self._SyncObj__newAppendEntriesTime = pysyncobj.syncobj.monotonicTime() + self._replicate()

    def _SyncObj__applyLogEntries(self) -> bool:
        return False

    def _SyncObj__tryLogCompaction(self) -> None:
        return None

    def _SyncObj__loadDumpFile(self, clearJournal: bool) -> None:
        raise MemberFault("PySyncObj wanted to load a dump of its own")

    def _checkCommandsToApply(self) -> None:
        return None

    # ---- reading --------------------------------------------------------------------------------

    def role(self) -> Any:
        """Returns "leader", "candidate" or "follower"."""
        return _ROLES[self._SyncObj__raftState]

    def leads(self) -> bool:
        return self._SyncObj__raftState == _LEADER

    def leader_id(self) -> str | None:
        leader = self._SyncObj__raftLeader
        return leader.id if leader is not None else None

    def voted_for(self) -> str | None:
        candidate_id: str | None = self._SyncObj__votedForNodeId
        return candidate_id

    def term(self) -> int:
        return self._SyncObj__raftCurrentTerm

    def commit_index(self) -> int:
        return self._SyncObj__raftCommitIndex

    def applied_index(self) -> int:
        return self._SyncObj__raftLastApplied

    def noop_index(self) -> int:
        """Returns the index of this leader's first entry. Committing it commits all earlier entries."""
        return int(self._SyncObj__noopIDx or 0)

    def election_at(self) -> float:
        return self._SyncObj__raftElectionDeadline

    def heartbeat_at(self) -> float:
        return self._SyncObj__newAppendEntriesTime

    def handed_over(self) -> bool:
        """Returns whether the leader asked this member to campaign."""
        return bool(self._SyncObj__transferInProgress)

    def next_index(self, member: str) -> int:
        return self._SyncObj__raftNextIndex[node_of(member)]

    def match_index(self, member: str) -> int:
        return self._SyncObj__raftMatchIndex.get(node_of(member), 0)

    def heard_at(self, member: str) -> float:
        """Returns when the member last replied to this leader, or LONG_AGO if it never has."""
        return self._SyncObj__lastResponseTime.get(node_of(member), LONG_AGO)

    # ---- changing -------------------------------------------------------------------------------

    def on_replicate(self, replicate: Callable[[], float]) -> None:
        """Sets the heartbeat callback, which returns the seconds until the next heartbeat."""
        self._replicate = replicate

    def stretch_timeouts(self, factor: float) -> None:
        """Multiplies the configured timeouts for elections and for stepping down."""
        self._configuration.raftMinTimeout = factor * self._settings.election_ms_min / 1000
        self._configuration.raftMaxTimeout = factor * self._settings.election_ms_max / 1000
        self._configuration.leaderFallbackTimeout = factor * self._settings.leader_silence_ms_max / 1000

    def receive(self, sender: str, message: PySyncObjMessage) -> None:
        """Delivers a message that has passed the guard."""
        self._outbox._onMessageReceived(node_of(sender), message)

    def connected(self, member: str, up: bool) -> None:
        """Tells PySyncObj that the connection to a member opened or broke."""
        (self._outbox._onNodeConnected if up else self._outbox._onNodeDisconnected)(node_of(member))

    def is_connected(self, member: str) -> bool:
        return node_of(member) in self._SyncObj__connectedNodes

    def campaign(self) -> None:
        """Makes the next tick start an election."""
        self._SyncObj__raftElectionDeadline = LONG_AGO

    def postpone_election(self, now: float) -> None:
        self._SyncObj__raftElectionDeadline = now + self._SyncObj__generateRaftTimeout()

    def hasten_election(self, at: float) -> None:
        """Moves the election deadline forward to `at`, unless it is already earlier."""
        self._SyncObj__raftElectionDeadline = min(self._SyncObj__raftElectionDeadline, at)

    def forget_leader(self) -> None:
        self._SyncObj__raftLeader = None

    def step_down(self, term: int) -> None:
        """Becomes a follower without a known leader, and adopts `term` if it is newer."""
        if term > self.term():
            self._SyncObj__setCurrentTerm(term, None)
        self._SyncObj__setState(_RAFT_STATE.FOLLOWER)
        self._SyncObj__raftLeader = None

    def append(self, command: bytes) -> int:
        """Appends a command to this leader's log and returns its index."""
        journal: Journal = self._SyncObj__raftLog
        index = journal.last_index + 1
        journal.add(command, index, self.term())
        return index

    def set_next_index(self, member: str, index: int) -> None:
        self._SyncObj__raftNextIndex[node_of(member)] = index

    def lower_match_index(self, member: str, index: int) -> None:
        """Accepts that a member lacks entries that it once acknowledged. The commit index never decreases."""
        match_indexes = self._SyncObj__raftMatchIndex
        match_indexes[node_of(member)] = min(match_indexes.get(node_of(member), 0), index)

    def heard(self, member: str, now: float) -> None:
        """Records that the member replied to this leader at `now`."""
        self._SyncObj__lastResponseTime[node_of(member)] = now

    def applied(self, index: int) -> None:
        """Records that the entries up to `index` have been applied."""
        self._SyncObj__raftLastApplied = index

    def restarted(self, index: int) -> None:
        """Records that a snapshot up to `index` has replaced the log and the state."""
        self._SyncObj__raftLastApplied = self._SyncObj__raftCommitIndex = index

    def committed(self, index: int) -> None:
        """Advances the commit index to `index`, which must be in the log."""
        if index > self.commit_index():
            self._SyncObj__raftCommitIndex = index
            self._SyncObj__raftLog.setRaftCommitIndex(index)

    def set_members(self, voters: Collection[str], learners: Collection[str], now: float) -> None:
        """Sets the other voters and the learners, keeping the progress of those that remain."""
        other_voters = {node_of(member) for member in voters if member != self.selfNode.id}
        learner_nodes = {node_of(member) for member in learners} - other_voters - {self.selfNode}
        next_index = self._SyncObj__raftNextIndex
        match_index = self._SyncObj__raftMatchIndex
        last_index = self._SyncObj__raftLog.last_index
        for node in other_voters | learner_nodes:
            next_index.setdefault(node, last_index + 1)
            match_index.setdefault(node, 0)
            self._SyncObj__lastResponseTime.setdefault(node, now)
        for node in set(next_index) - other_voters - learner_nodes:
            del next_index[node]
            match_index.pop(node, None)
            self._SyncObj__lastResponseTime.pop(node, None)
        self._SyncObj__otherNodes = other_voters
        self._SyncObj__readonlyNodes = learner_nodes


def tick(algorithm: Algorithm, now: float, random: Callable[[], float]) -> None:
    """Runs PySyncObj's timers once."""
    with ambient(now, random):
        algorithm.doTick(0)
