"""Replicates a leader's log in windowed batches, or sends a snapshot to a member that is too far behind.

This replaces PySyncObj's replication; raft/algorithm.py says why.

A commit needs only a majority, so new entries go immediately only to the fastest voters. The others get them in one
batch a few milliseconds later, with the next commit notice or heartbeat. If one of the fastest voters falls behind,
another takes its place.

A "round" is a sequence number in the leader's messages. A "commit notice" is an Append that is sent to tell a member of
a new commit index, without waiting for the next heartbeat.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Container, Iterable
from dataclasses import dataclass, field

from raft.algorithm import Algorithm
from raft.entry import Entry
from raft.journal import Journal
from raft.messages import Append, Message, SnapshotChunk, SnapshotReply
from raft.settings import RaftSettings
from raft.snapshot import Outgoing, Snapshot


@dataclass
class _Progress:
    """Tracks the messages in flight to one member."""

    sent: deque[tuple[int, int]] = field(default_factory=deque)  # (last index, bytes) of each unacknowledged Append
    sent_bytes: int = 0
    sent_entries: int = 0
    snapshot: Outgoing | None = None
    snapshot_sent_at: float = 0.0
    round: int = 0  # the newest round that the member answered
    commit_sent: int = 0


class Replication:
    """Sends a leader's log. `take_snapshot` returns the state as of the last applied entry."""

    def __init__(
        self,
        settings: RaftSettings,
        algorithm: Algorithm,
        journal: Journal,
        send: Callable[[str, Message], None],
        take_snapshot: Callable[[], Snapshot],
    ) -> None:
        self._settings = settings
        self._algorithm = algorithm
        self._journal = journal
        self._send = send
        self._take_snapshot = take_snapshot
        self._progress: dict[str, _Progress] = {}
        self._members: tuple[str, ...] = ()
        self._voters: list[str] = []  # the other voters, highest match index first
        self._broadcast_index = 0  # entries up to this index go to every member
        self.round = 1  # sent in every message; a reply to a round proves leadership after that round began

    def set_members(self, members: Iterable[str], voters: Container[str]) -> None:
        """Sets the other members, both voters and learners."""
        self._members = tuple(sorted(members))
        self._voters = [member for member in self._members if member in voters]
        for removed_member in set(self._progress) - set(self._members):
            del self._progress[removed_member]

    def restart(self) -> None:
        """Resets all progress when this member becomes leader."""
        self._progress.clear()

    def forget_sent(self, member: str) -> None:
        """Rewinds a member's progress after its connection lost the messages in flight."""
        self._progress.pop(member, None)
        if member in self._members:
            self._algorithm.set_next_index(
                member, max(self._algorithm.match_index(member) + 1, self._journal.first_index + 1)
            )

    def round_of(self, member: str) -> int:
        """Returns the newest round that a member answered."""
        return self._progress_of(member).round

    def replied(self, member: str, round_: int, reset: bool, next_index: int) -> None:
        """Handles a reply to an Append. PySyncObj has already updated the member's indexes."""
        progress = self._progress_of(member)
        progress.round = max(progress.round, round_)
        if reset:
            self._clear_sent(progress)
            self._algorithm.lower_match_index(member, next_index - 1)
        match_index = self._algorithm.match_index(member)
        self._voters.sort(key=self._algorithm.match_index, reverse=True)
        while progress.sent and progress.sent[0][0] <= match_index:
            _, size = progress.sent.popleft()
            progress.sent_bytes -= size
        progress.sent_entries = max(progress.sent[-1][0] - match_index, 0) if progress.sent else 0
        if progress.snapshot is not None and match_index >= progress.snapshot.index:
            progress.snapshot = None
            self._algorithm.set_next_index(member, match_index + 1)
        elif progress.sent:
            # PySyncObj has rewound to the last acknowledged entry. That would resend the entries in flight or, with a
            # full window, keep asking about an entry that the member already has.
            self._algorithm.set_next_index(member, progress.sent[-1][0] + 1)

    def snapshot_replied(self, member: str, reply: SnapshotReply, now: float) -> None:
        """Sends the next snapshot chunk, or starts over if the member asks for the first."""
        progress = self._progress_of(member)
        progress.round = max(progress.round, reply.round)
        if progress.snapshot is None or progress.snapshot.index != reply.snapshot_index:
            return
        if progress.snapshot.advance(reply.offset_bytes):
            self._send_chunk(member, progress, now)
        elif reply.offset_bytes == 0 < progress.snapshot.chunk.offset_bytes:
            self._begin_snapshot(member, progress, now)  # the receiver has lost the earlier chunks
        # Anything else is a late reply. If a reply is lost, the resend timer restarts the snapshot.

    def send_new(self, now: float) -> None:
        """Sends the entries that members lack, as far as their windows allow."""
        for member in self._due_members():
            self._send_entries(member, now)

    def send_heartbeats(self, now: float, news_only: bool = False) -> None:
        """Sends to every connected member, or with `news_only` to those that lack entries or the commit index."""
        for member in self._members:
            if not self._algorithm.is_connected(member):
                continue
            progress = self._progress_of(member)
            if news_only and not self._needs_update(member):
                continue
            if not self._send_entries(member, now) and progress.snapshot is None:
                self._send_append(member, progress, self._algorithm.next_index(member) - 1, ())
            elif progress.snapshot is not None and not news_only:
                # Keeps the receiver from campaigning while a large chunk is under way.
                self._heartbeat_during_snapshot(member, progress, now)
        self._broadcast_index = self._journal.last_index

    def unsent(self) -> bool:
        """Returns whether `send_new` has anything left to send."""
        return bool(self._due_members())

    def all_caught_up(self, since: float) -> bool:
        """Returns whether every connected member has the whole log and has answered at or after `since`."""
        algorithm = self._algorithm
        last_index = self._journal.last_index
        return all(
            algorithm.match_index(member) == last_index and algorithm.heard_at(member) >= since
            for member in self._members
            if algorithm.is_connected(member)
        )

    def notice_needed(self) -> bool:
        """Returns whether a connected member has not been sent the newest entries or the commit index."""
        return any(map(self._needs_update, filter(self._algorithm.is_connected, self._members)))

    def _due_members(self) -> list[str]:
        """Returns the members that should be sent entries now."""
        algorithm = self._algorithm
        last_index = self._journal.last_index
        lagging_members = [member for member in self._members if algorithm.next_index(member) <= last_index]
        if not lagging_members:
            return lagging_members
        connected_voters = list(filter(algorithm.is_connected, self._voters))
        slower_voters = connected_voters[(len(self._voters) + 1) // 2 :]
        return [
            member
            for member in filter(algorithm.is_connected, lagging_members)
            if member not in slower_voters or algorithm.next_index(member) <= self._broadcast_index
        ]

    # ---- one member ---------------------------------------------------------------------------

    def _needs_update(self, member: str) -> bool:
        """Returns whether sending entries to the member was deferred, or it was not sent the commit index."""
        has_deferred_entries = self._broadcast_index < self._algorithm.next_index(member) <= self._journal.last_index
        return has_deferred_entries or self._progress_of(member).commit_sent < self._algorithm.commit_index()

    def _progress_of(self, member: str) -> _Progress:
        return self._progress.get(member) or self._progress.setdefault(member, _Progress())

    def _clear_sent(self, progress: _Progress) -> None:
        progress.sent.clear()
        progress.sent_bytes = progress.sent_entries = 0

    def _send_entries(self, member: str, now: float) -> bool:
        progress = self._progress_of(member)
        has_sent = False
        if progress.snapshot is not None:
            return False
        while (
            (index := self._algorithm.next_index(member)) <= self._journal.last_index
            and progress.sent_bytes < self._settings.append_window_bytes
            and progress.sent_entries < self._settings.append_window_entries
        ):
            if index <= self._journal.first_index:
                self._begin_snapshot(member, progress, now)
                return True
            entries, size = self._batch(index)
            self._send_append(member, progress, index - 1, entries)
            last_index = entries[-1][1]
            progress.sent.append((last_index, size))
            progress.sent_bytes += size
            progress.sent_entries += len(entries)
            self._algorithm.set_next_index(member, last_index + 1)
            has_sent = True
        if self._algorithm.next_index(member) <= self._journal.first_index and not has_sent:
            self._begin_snapshot(member, progress, now)
            return True
        return has_sent

    def _batch(self, index: int) -> tuple[tuple[Entry, ...], int]:
        entries: list[Entry] = []
        size = 0
        for entry in self._journal.entries(index, self._settings.append_window_entries):
            if entries and size + len(entry[0]) > self._settings.append_bytes_max:
                break
            entries.append(entry)
            size += len(entry[0])
        return tuple(entries), size

    def _send_append(self, member: str, progress: _Progress, previous_index: int, entries: tuple[Entry, ...]) -> None:
        previous_term = self._journal.term_at(previous_index)
        assert previous_term is not None, f"entry {previous_index} is not in the log"
        commit_index = self._algorithm.commit_index()
        progress.commit_sent = commit_index
        self._send(
            member, Append(self._algorithm.term(), previous_index, previous_term, commit_index, entries, self.round)
        )

    def _begin_snapshot(self, member: str, progress: _Progress, now: float) -> None:
        self._clear_sent(progress)
        progress.snapshot = Outgoing(self._take_snapshot(), self._settings.snapshot_chunk_bytes)
        self._algorithm.set_next_index(member, progress.snapshot.index + 1)
        self._send_chunk(member, progress, now)

    def _send_chunk(self, member: str, progress: _Progress, now: float) -> None:
        assert progress.snapshot is not None
        progress.snapshot_sent_at = now
        chunk = progress.snapshot.chunk
        self._send(
            member,
            SnapshotChunk(
                self._algorithm.term(),
                progress.snapshot.index,
                progress.snapshot.term,
                chunk.offset_bytes,
                chunk.data,
                chunk.sha256,
                self.round,
            ),
        )

    def _heartbeat_during_snapshot(self, member: str, progress: _Progress, now: float) -> None:
        if now - progress.snapshot_sent_at > self._settings.snapshot_resend_ms / 1000:
            self._begin_snapshot(member, progress, now)
            return
        # The oldest entry of the log is committed, so comparing with it is always safe for the receiver.
        self._send_append(member, progress, self._journal.first_index, ())
