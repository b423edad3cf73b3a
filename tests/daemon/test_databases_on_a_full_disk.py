"""No SQLite file of the daemon ends the process when it is opened on a disk with a few blocks left."""

from __future__ import annotations

import contextlib
import os
import sqlite3
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from daemon.monitoring.events.database import EventFile
from daemon.monitoring.history.store import OWN, HistoryStore
from raft.database import open_database
from raft.errors import NotWritten
from tests.small_disk import small_disk, take_all_blocks

BLOCK_BYTES = 1024  # of a small ext4: less than a page of memory
FREE_BLOCKS_MAX = 48  # more than a shared-memory file needs


def use_state(path: Path) -> None:
    with contextlib.closing(open_database(path)) as database:
        database.execute("insert into raft_log values (null, 1, x'00', 0)")


def use_events(path: Path) -> None:
    with contextlib.closing(EventFile(path)) as file:
        file.write([], [(0, 1)])


def use_history(path: Path) -> None:
    with contextlib.closing(HistoryStore(path, OWN)) as store:
        store.first_tick()


USES: dict[str, Callable[[Path], None]] = {"state": use_state, "events": use_events, "history": use_history}


def use_with_ever_more_room(name: str, disk: Path) -> None:
    use, path = USES[name], disk / "file.sqlite"
    use(path)
    with (disk / "filler").open("ab", 0) as filler:
        for free_blocks in range(FREE_BLOCKS_MAX):
            take_all_blocks(filler)
            filler.truncate(os.fstat(filler.fileno()).st_size - free_blocks * BLOCK_BYTES)
            os.fsync(filler.fileno())
            with contextlib.suppress(sqlite3.Error, NotWritten):
                use(path)
    (disk / "filler").unlink()
    use(path)


@pytest.mark.root
@pytest.mark.parametrize("name", USES)
def test_opening_a_file_with_little_room_does_not_end_the_process(tmp_path: Path, name: str) -> None:
    with small_disk(tmp_path, 16 << 20) as disk:
        assert os.statvfs(disk).f_frsize == BLOCK_BYTES
        command = [sys.executable, "-m", __name__, name, str(disk)]
        done = subprocess.run(command, cwd=Path(__file__).parents[2], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr


if __name__ == "__main__":
    use_with_ever_more_room(sys.argv[1], Path(sys.argv[2]))
