"""Apps that use SQLite, as processes of this machine, and a judge of their databases."""

from __future__ import annotations

import contextlib
import shutil
import sqlite3
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

ROWS = 2000
# Each commit moves an amount between rows on distant pages, so a mix of two states has another sum or a broken index.
_BUSY = """
import itertools, random, sqlite3, sys
def connect():
    connection = sqlite3.connect(sys.argv[1], isolation_level=None, timeout=60)
    connection.executescript("pragma synchronous = off; pragma wal_autocheckpoint = 50;" + sys.argv[2])
    return connection
connection = connect()
for count in itertools.count():
    connection.execute("begin immediate")
    for change in (1, -1) * 4:
        row = (change, random.randrange(2000))
        connection.execute("update accounts set n = n + ?, filler = randomblob(900) where id = ?", row)
    connection.execute("update commits set n = n + 1")
    connection.execute("commit")
    if count == 0:
        print(flush=True)
    if sys.argv[3]:
        connection.close()
        connection = connect()
"""
UNFINISHED = "begin; update accounts set n = 1, filler = randomblob(900)"  # spills into the database file


def create(path: Path, journal_mode: str = "wal") -> Path:
    path.parent.mkdir(parents=True, exist_ok=True)
    with contextlib.closing(sqlite3.connect(path)) as connection:
        connection.executescript(f"""pragma journal_mode = {journal_mode};
            create table accounts (id integer primary key, n, filler); create index by_n on accounts (n, filler);
            with recursive ids(id) as (select 0 union all select id + 1 from ids limit {ROWS})
            insert into accounts select id, 0, randomblob(900) from ids;
            create table commits as select 0 as n""")
    return path


@contextlib.contextmanager
def busy(path: Path, pragmas: str = "", reconnects: bool = False) -> Iterator[None]:
    """Commits without a pause. The app must still run at the end."""
    command = [sys.executable, "-c", _BUSY, str(path), pragmas, "yes" * reconnects]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as process:
        try:
            assert process.stdout is not None and process.stdout.readline()
            yield
            assert process.poll() is None
        finally:
            process.kill()


def killed_after(path: Path, statements: str) -> None:
    """Leaves the files as an app does that is killed after these statements."""
    with contextlib.closing(sqlite3.connect(path, isolation_level=None)) as connection:
        connection.executescript(f"pragma cache_size = 5; {statements}")
        files = (Path(f"{path}{suffix}") for suffix in ("", "-wal", "-shm", "-journal"))
        contents = {file: file.read_bytes() for file in files if file.exists()}
    for file, content in contents.items():
        if not file.exists() or file.read_bytes() != content:
            file.write_bytes(content)


def commits_in(path: Path) -> int:
    """Returns the commits that the file has by itself, without any log beside it. It must be sound."""
    with (
        tempfile.TemporaryDirectory() as folder,
        contextlib.closing(sqlite3.connect(shutil.copy(path, folder))) as connection,
    ):
        assert connection.execute("pragma integrity_check").fetchall() == [("ok",)]
        assert connection.execute("select count(*), sum(n) from accounts").fetchone() == (ROWS, 0)
        return int(connection.execute("select n from commits").fetchone()[0])
