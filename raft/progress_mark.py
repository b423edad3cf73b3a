"""Records the log's progress in a separate file, to detect writes that have vanished without a trace.

A truncated or deleted write-ahead log, or an old copy of the database, passes every checksum. The member would then
vote and acknowledge under its old log id (the random number that identifies its log), although it has forgotten votes
and entries.

This record, the "mark", is a lower bound of the term and the commit index. It is written after the database and is not
synced, so it may lag or be unreadable, but is never ahead.
"""

from __future__ import annotations

import contextlib
import math
import os
import struct
from pathlib import Path

from raft.database import checksum
from raft.errors import StateDamaged
from raft.journal import Journal

SUFFIX = "-mark"
# The pause between writes of the mark within one term. It is shorter than the delay with which the store's tables are
# written, so the mark is updated whenever they are.
INTERVAL_S = 0.5
_MARK = struct.Struct(">QQQI")  # log id, term, committed index, checksum


class ProgressMark:
    def __init__(self, database: Path) -> None:
        self._path = database.with_name(database.name + SUFFIX)
        self._last_mark = (0, 0, 0)
        self._due_s = -math.inf

    def check(self, journal: Journal) -> None:
        """Raises StateDamaged if a freshly loaded log is behind its own mark."""
        try:
            log_id, term, index, crc = _MARK.unpack_from(self._path.read_bytes())
        except (OSError, struct.error):
            return
        is_behind = journal.getCurrentTerm() < term or journal.last_index < index
        if is_behind and log_id == journal.log_id and crc == checksum(log_id, term, index):
            raise StateDamaged(
                f"the stored state is damaged: it ends at entry {journal.last_index} in term "
                f"{journal.getCurrentTerm()}, and had reached entry {index} in term {term}"
            )

    def note(self, journal: Journal, now_s: float) -> None:
        """Updates the mark if that is due. Call it between iterations of the Raft loop."""
        term = journal.getCurrentTerm()
        if journal.term_or_vote_dirty or (now_s < self._due_s and term == self._last_mark[1]):
            return
        mark = journal.log_id, term, min(journal.getRaftCommitIndex(), journal.durable_index)
        if mark == self._last_mark:
            return
        self._last_mark = mark
        self._due_s = now_s + INTERVAL_S
        with contextlib.suppress(OSError):  # the mark is allowed to lag
            descriptor = os.open(self._path, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600)
            try:
                os.write(descriptor, _MARK.pack(*mark, checksum(*mark)))
            finally:
                os.close(descriptor)
