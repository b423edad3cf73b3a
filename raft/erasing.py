"""Erases data that is older than a given revision from a member's files, such as plaintext that is now encrypted.

Deleted rows live on in the Raft log, in free pages and in the write-ahead log. raft/driver.py drops the entries of the
Raft log, and this module rewrites the database and its write-ahead log.

The store's "revision" is the log index of its latest change.
"""

from __future__ import annotations

import logging
import shutil
import sqlite3
from collections.abc import Callable
from math import inf
from pathlib import Path

from proto.objects_pb2 import Cluster
from raft.reserve import AMPLE_BYTES
from raft.store import Store

log = logging.getLogger(__name__)

RETRY_SECONDS = 60.0
SPREAD_SECONDS = 20.0  # a member answers nothing while it erases, so each picks a random time in this span


class Eraser:
    """Erases once for each `Cluster.erase_before_revision`, also across restarts."""

    def __init__(self, database: sqlite3.Connection, random: Callable[[], float]) -> None:
        self._database = database
        self._random = random
        self._erased_revision = 0
        self._due_at = inf
        if database.execute("select 1 from sqlite_master where name = 'erased'").fetchall():
            self._erased_revision = database.execute("select max(revision) from erased").fetchall()[0][0] or 0

    def due_at(self, store: Store, now: float) -> float:
        """Returns when to call `erase`; infinity if there is nothing to erase."""
        if self._due_at == inf and wanted_revision(store) > self._erased_revision:
            self._due_at = now + self._random() * SPREAD_SECONDS
        return self._due_at

    def erase(self, revision: int, now: float) -> None:
        """Rewrites the files. Call it between transactions, once the log on disk begins at `revision` or later."""
        database = self._database
        try:
            self._check_free_space()
            database.execute("create table if not exists erased (revision integer not null) strict")
            database.execute("vacuum")
            if database.execute("pragma wal_checkpoint(truncate)").fetchall()[0][0]:
                raise sqlite3.OperationalError("another program reads the file")
            database.execute("insert into erased values (?)", (revision,))
            self._erased_revision = revision
            self._due_at = inf
        except (sqlite3.Error, OSError) as error:
            log.warning("earlier states cannot be erased from the cluster's database yet: %s", error)
            self._due_at = now + RETRY_SECONDS

    def _check_free_space(self) -> None:
        """Raises OSError unless there is room for two copies of the database, plus some more.

        The extra space rebuilds the reserve of free pages (raft/reserve.py), which a vacuum releases.
        """
        if path := self._database.execute("pragma database_list").fetchall()[0][2]:
            needed_bytes = 2 * Path(path).stat().st_size + 2 * AMPLE_BYTES
            if shutil.disk_usage(path).free < needed_bytes:
                raise OSError(f"it needs {needed_bytes >> 20} MiB of free space")


def wanted_revision(store: Store) -> int:
    """Returns the revision before which the cluster wants its state erased, or 0."""
    return max((cluster.erase_before_revision for cluster in store.table(Cluster)), default=0)
