"""Which paths of a folder belong to a database."""

from __future__ import annotations

import pytest

from proto.formats.databases import SQLITE_HEADER, Databases

FILES = {
    b"notes": SQLITE_HEADER,
    b"lost-wal": b"\x37\x7f\x06\x82",
    b"dump.rdb": b"REDIS0011",
    b"text.db": b"only called so",
    b"pg/PG_VERSION": b"15\n",
    b"mysql/ibdata1": bytes(24) + b"\x00\x08",
    b"mongo/WiredTiger": b"WiredTiger\nWiredTiger 11",
    b"manual/PG_VERSION": b"is a file of PostgreSQL",
}


@pytest.fixture
def found() -> Databases:
    return Databases(lambda path: FILES.get(path, b""))


@pytest.mark.parametrize(
    ("path", "main"),
    [
        (b"notes", b"notes"),
        (b"notes-wal", b"notes"),
        (b"notes-journal", b"notes"),
        (b"lost", b"lost"),
        (b"lost-wal", b"lost"),
        (b"dump.rdb", b"dump.rdb"),
        (b"text.db", None),
        (b"text.db-wal", None),
        (b"notes.txt", None),
    ],
)
def test_a_file_is_known_by_its_content_or_that_of_its_companions(found: Databases, path: bytes, main: bytes) -> None:
    assert next(iter(found.files_of(path)), None) == main


def test_a_folder_is_known_by_the_file_that_its_server_keeps(found: Databases) -> None:
    paths = [b"", b"pg", b"pg/base/5", b"mysql/shop", b"mongo", b"manual", b"pg2"]
    assert [*filter(found.marker_of, paths)] == [b"pg", b"pg/base/5", b"mysql/shop", b"mongo"]
