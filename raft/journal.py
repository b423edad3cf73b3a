"""Holds the Raft log, term, vote and commit index in memory for the library PySyncObj, and tracks what is not on disk.

The methods that PySyncObj calls never touch the disk. `flush` later writes all changes of one iteration of the Raft
loop in the caller's SQLite transaction, so entries, term and vote become durable atomically. PySyncObj addresses
entries by position rather than index. Position 0 is the base: the oldest entry kept, which the store has already
applied.
"""

from __future__ import annotations

import secrets
import sqlite3
from collections.abc import Callable, Sequence
from typing import Any, overload

from pysyncobj.journal import Journal as PySyncObjJournal

from raft.database import checksum, entry_checksum, fault_of, insert_rows
from raft.entry import FIRST_ENTRY, Entry, membership_of
from raft.errors import MemberFault, StateDamaged
from raft.rules import ALL_RULES, Rules
from raft.settings import Peer

COMMITS_UNSTORED_MAX = 32  # how far the commit index on disk may lag before it is worth writing a page
LOG_ID_BITS = 53  # the precision of a double between 0 and 1


class Journal(PySyncObjJournal):  # type: ignore[misc]
    """Holds one member's log."""

    def __init__(
        self,
        database: sqlite3.Connection,
        membership: tuple[Peer, ...] = (),
        rules: Rules = ALL_RULES,
        new_log_id: Callable[[], int] = lambda: 1 + secrets.randbits(LOG_ID_BITS),
    ) -> None:
        """Loads the log, and raises MemberFault if it is damaged. `membership` has the voters of the stored state."""
        self._database = database
        self._rules = rules
        # (index, voters) pairs: the voters that apply from that entry on. The last pair is the current membership.
        self._memberships: list[tuple[int, tuple[Peer, ...]]] = [(0, membership)]
        self._entries: list[Entry] = []
        self._bytes = 0
        self._term = 0
        self._voted_for: str | None = None
        self._commit_index = 1
        self._state_dirty = False
        self._stored_commit = self._storing_commit = -COMMITS_UNSTORED_MAX  # no commit index is stored yet
        self.log_id = (
            0  # a random number, fixed for the life of the file, that distinguishes this log from a replacement
        )
        self._log_id_stored = False
        self._stored_from = 1  # the index of the first entry on disk
        self._stored_to = 0  # the entries on disk match those in memory up to this index
        self._truncated = False  # the disk still holds entries that were removed
        try:
            self._load()
            self._load_log_id(new_log_id)
        except (sqlite3.Error, TypeError) as error:
            raise fault_of(error, "the log cannot be read") from error

    # ---- what PySyncObj calls -----------------------------------------------------------------

    def add(self, command: bytes, idx: int, term: int) -> None:
        if self._entries and idx != self._entries[-1][1] + 1:
            raise MemberFault(f"entry {idx} was added behind {self._entries[-1][1]}")
        self._append((command, idx, term))

    def clear(self) -> None:
        raise MemberFault("PySyncObj wanted to clear the log; only a snapshot does (Journal.restart)")

    def deleteEntriesFrom(self, entryFrom: int) -> None:
        if entryFrom >= len(self._entries):
            return
        index = self._entries[entryFrom][1]
        if index <= self._commit_index:
            raise MemberFault(
                f"a leader wanted entry {index} replaced, but all to {self._commit_index} are committed: "
                "this member's log and the cluster's have forked"
            )
        self._bytes -= sum(len(entry[0]) for entry in self._entries[entryFrom:])
        del self._entries[entryFrom:]
        while self._memberships[-1][0] >= index:
            self._memberships.pop()
        self._stored_to = min(self._stored_to, index - 1)
        self._truncated = True

    def deleteEntriesTo(self, entryTo: int) -> None:
        self._bytes -= sum(len(entry[0]) for entry in self._entries[:entryTo])
        del self._entries[:entryTo]

    @overload
    def __getitem__(self, item: int) -> Entry: ...
    @overload
    def __getitem__(self, item: slice) -> list[Entry]: ...
    def __getitem__(self, item: int | slice) -> Entry | list[Entry]:
        return self._entries[item]

    def __len__(self) -> int:
        return len(self._entries)

    def _destroy(self) -> None:
        pass

    def setRaftCommitIndex(self, raftCommitIndex: int) -> None:
        # A new commit index alone is not worth a write: after a restart, the member learns it again from the leader.
        self._commit_index = raftCommitIndex

    def getRaftCommitIndex(self) -> int:
        return self._commit_index

    def setCurrentTerm(self, term: int, votedForNodeId: str | None) -> None:
        if term < self._term or (term == self._term and self._voted_for not in (None, votedForNodeId)):
            raise MemberFault(f"term {term} would take back term {self._term} or a vote given in it")
        self._state_dirty = self._state_dirty or (term, votedForNodeId) != (self._term, self._voted_for)
        self._term = term
        self._voted_for = votedForNodeId

    def getCurrentTerm(self) -> int:
        return self._term

    def getVotedForNodeId(self) -> str | None:
        return self._voted_for

    # ---- for raft/driver.py -------------------------------------------------------------------

    @property
    def first_index(self) -> int:
        """Returns the index of the base, the oldest entry kept."""
        return self._entries[0][1]

    @property
    def last_index(self) -> int:
        return self._entries[-1][1]

    @property
    def bytes_kept(self) -> int:
        """Returns the total length of all commands in memory."""
        return self._bytes

    @property
    def dirty(self) -> bool:
        """Returns whether something must be durable before anything is sent or answered."""
        return self._state_dirty or self._stored_to != self.last_index or self._truncated

    @property
    def term_or_vote_dirty(self) -> bool:
        """Returns whether the newest term or vote is not on disk yet."""
        return self._state_dirty

    @property
    def durable_index(self) -> int:
        """Returns the index of the last entry that is on disk."""
        return self._stored_to

    def entries(self, from_index: int, count_max: int) -> Sequence[Entry]:
        """Returns at most `count_max` entries from `from_index`, which is not before the base."""
        position = from_index - self.first_index
        assert position >= 0
        return self._entries[position : position + count_max]

    def term_at(self, index: int) -> int | None:
        """Returns an entry's term, or None if the log does not hold it."""
        position = index - self._entries[0][1]
        return self._entries[position][2] if 0 <= position < len(self._entries) else None

    @property
    def membership(self) -> tuple[Peer, ...]:
        """Returns the newest voters in the log, committed or not, as Raft's single-server changes require."""
        return self._memberships[-1][1]

    @property
    def membership_index(self) -> int:
        """Returns the index of the entry that set the membership, or 0 if it came from the stored state."""
        return self._memberships[-1][0]

    def membership_at(self, index: int) -> tuple[Peer, ...]:
        """Returns the voters in force when the entry `index` was the newest."""
        return next(voters for since, voters in reversed(self._memberships) if since <= index)

    def restart(self, base_index: int, base_term: int, membership: tuple[Peer, ...]) -> None:
        """Replaces the whole log with a snapshot's last entry as its base."""
        self._memberships = [(0, membership)]
        self._entries = [(FIRST_ENTRY[0], base_index, base_term)]
        self._bytes = 1
        self._commit_index = base_index
        self._stored_from = base_index
        self._stored_to = base_index - 1
        self._truncated = True

    def compact(self, to_index: int) -> None:
        """Forgets the entries before `to_index`, which becomes the base; they are in the store's tables."""
        while len(self._memberships) > 1 and self._memberships[1][0] <= to_index:
            self._memberships.pop(0)
        if to_index > self.first_index:
            self.deleteEntriesTo(to_index - self.first_index)

    def flush(self, with_commit: bool = False) -> None:
        """Writes pending changes in the caller's transaction. `with_commit` always includes the commit index."""
        if self._truncated:
            self._database.execute(
                "delete from raft_log where log_index > ? or log_index < ?",
                (self._stored_to, self._stored_from),
            )
        first_unstored = max(self._stored_to + 1, self.first_index)
        insert_rows(
            self._database,
            "insert or replace into raft_log values",
            "(?, ?, ?, ?)",
            [
                (index, term, command, entry_checksum(index, term, command))
                for command, index, term in self._entries[first_unstored - self.first_index :]
            ],
        )
        if self._stored_from < self.first_index:
            self._database.execute("delete from raft_log where log_index < ?", (self.first_index,))
        if not self._log_id_stored:
            row = (self.log_id, checksum(self.log_id))
            self._database.execute("insert or replace into raft_identity values (1, ?, ?)", row)
        commit_index = min(self._commit_index, self.last_index)
        commit_due = commit_index >= self._stored_commit + (1 if with_commit else COMMITS_UNSTORED_MAX)
        if self._state_dirty or self._truncated or commit_due:
            self._storing_commit = commit_index
            self._database.execute(
                "insert or replace into raft_state values (1, ?, ?, ?, ?)",
                (self._term, self._voted_for, commit_index, checksum(self._term, self._voted_for, commit_index)),
            )

    def flushed(self) -> None:
        """Records that the transaction of `flush` is durable."""
        self._stored_commit = self._storing_commit
        self._stored_from = self.first_index
        self._stored_to = self.last_index
        self._state_dirty = self._truncated = False
        self._log_id_stored = True

    def _append(self, entry: Entry) -> None:
        self._entries.append(entry)
        self._bytes += len(entry[0])
        voters = membership_of(entry[0])
        if voters is not None:
            self._memberships.append((entry[1], voters))

    # ---- start --------------------------------------------------------------------------------

    def _load_log_id(self, new_log_id: Callable[[], int]) -> None:
        row: Any = self._database.execute("select log_id, crc from raft_identity").fetchone()
        if row is None:
            self.log_id = new_log_id()
            self._state_dirty = True
            return
        self.log_id, crc = row
        self._log_id_stored = True
        if crc != checksum(self.log_id):
            raise StateDamaged("the stored identity of the log is damaged")

    def _load(self) -> None:
        row: Any = self._database.execute("select term, voted_for, commit_index, crc from raft_state").fetchone()
        if row is not None:
            self._term, self._voted_for, self._commit_index, crc = row
            if crc != checksum(self._term, self._voted_for, self._commit_index):
                raise StateDamaged("the stored term and vote are damaged")
            self._stored_commit = self._storing_commit = self._commit_index
        for index, term, command, crc in self._database.execute(
            "select log_index, term, command, crc from raft_log order by log_index"
        ):
            if crc != entry_checksum(index, term, command) or (self._entries and index != self.last_index + 1):
                raise StateDamaged(f"log entry {index} is damaged or missing")
            self._append((command, index, term))
        if not self._entries:
            if row is not None:
                raise StateDamaged("the log is missing")
            self.add(*FIRST_ENTRY)
            self._stored_from = 1
            self._stored_to = 0
        else:
            self._stored_from = self.first_index
            self._stored_to = self.last_index
        if self._term < self._entries[-1][2]:
            raise StateDamaged("the log is ahead of the stored term")
        if self._commit_index > self.last_index and "commit-within-log" in self._rules:
            # The commit index and the entries were written in one transaction, so entries have been lost.
            raise StateDamaged("committed entries are missing from the log")
