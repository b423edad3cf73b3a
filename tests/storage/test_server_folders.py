"""The folders of database servers beside a dump."""

from __future__ import annotations

from pathlib import Path

import pytest

from storage.postgres_settings import hold_back, put_back
from storage.server_folders import make_subpaths, server_patterns


def make(top: Path, *names: str) -> Path:
    for name in names:
        (top / name).parent.mkdir(parents=True, exist_ok=True)
        (top / name).write_text(str(top))
    return top


def test_only_the_files_of_servers_are_left_out(tmp_path: Path) -> None:
    top = make(tmp_path / "a", "pg/PG_VERSION", "pg/pg_wal/1", "pg/pg_hba.conf", "my[1]/ibdata1", "uploads/base")
    patterns = server_patterns(make(top, "pg/postmaster.pid"))
    assert {"pg/base", "pg/pg_wal", r"my\[1]"} <= {*patterns}
    assert not [each for each in patterns if "conf" in each or "uploads" in each]
    assert server_patterns(make(tmp_path / "b", "WiredTiger")) == ["*"]


def test_folders_that_the_dump_does_not_have_are_ordinary_files(tmp_path: Path) -> None:
    top = make(tmp_path / "data", "15/PG_VERSION", "15/global/pg_control", "mysql/ibdata1")
    assert server_patterns(top, "postgres") == server_patterns(top, "sqlite") == hold_back(top).folders == []


def test_settings_come_back_once_the_server_has_made_its_folder(tmp_path: Path) -> None:
    top = make(tmp_path / "data", "pg/PG_VERSION", "pg/pg_hba.conf")
    folders = hold_back(top)
    assert not [*top.iterdir()]
    make_subpaths(top, ["", "pg"])
    (top / "pg/PG_VERSION").write_text("new")
    assert not put_back(top, folders)
    assert [(top / "pg" / each).read_text() for each in ("PG_VERSION", "pg_hba.conf")] == ["new", str(top)]


def test_the_tablespaces_of_the_running_server_are_left_out(tmp_path: Path) -> None:
    spaces = ("ts/PG_15_202209061/1", "ts/PG_9.6_201608131/1", "copy/ts/PG_15_202209061/1")
    top = make(tmp_path, "pg/PG_VERSION", "pg/postmaster.pid", "pg/pg_tblspc/note", *spaces)
    (top / "pg/pg_tblspc/1").symlink_to("/var/lib/postgresql/ts")
    (top / "pg/pg_tblspc/2").symlink_to("/another/volume")
    assert [each for each in server_patterns(top) if "PG_" in each] == ["ts/PG_15_202209061"]


@pytest.mark.parametrize(("old", "new"), [("", ""), ("", "18/docker"), ("16/docker", "")])
def test_another_version_gets_the_settings_that_it_knows(tmp_path: Path, old: str, new: str) -> None:
    top, outside = tmp_path / "data", tmp_path / "outside"
    folder = make(top / old, "pg_hba.conf", "tls/server.crt")
    outside.write_text("unknown = 1")
    (folder / "link.conf").symlink_to(outside)
    (folder / "PG_VERSION").write_text("16\n")
    (folder / "postgresql.auto.conf").write_text(
        "Work_Mem = '32MB'\nold_snapshot_threshold = 1\ncron.host = ''\nssl_cert_file = '/old/tls/server.crt'\n"
    )
    settings = hold_back(top)
    assert not [*top.iterdir()]
    folder = make(top / new, "PG_VERSION")
    (folder / "postgresql.conf").write_text("#work_mem = 4MB\n#ssl_cert_file = 'server.crt'\n")
    (warning,) = put_back(top, settings)
    assert warning.endswith(": old_snapshot_threshold in postgresql.auto.conf")
    assert (folder / "postgresql.auto.conf").read_text() == (
        "Work_Mem = '32MB'\n#old_snapshot_threshold = 1\ncron.host = ''\nssl_cert_file = 'tls/server.crt'\n"
    )
    assert (folder / "pg_hba.conf").exists() and outside.read_text() == "unknown = 1"


def test_settings_without_a_new_server_are_named(tmp_path: Path) -> None:
    top = make(tmp_path / "data", "pg/PG_VERSION", "pg/pg_hba.conf", "15/PG_VERSION", "15/global/pg_control")
    (warning,) = put_back(top, hold_back(top))
    assert warning.endswith(": pg/pg_hba.conf") and not (top / "15/pg_hba.conf").exists()


def test_what_a_mount_above_the_server_has_left_does_not_hinder_initdb(tmp_path):
    (top := tmp_path / "restored").mkdir()
    (top / "data").mkdir()
    (top / ".psql_history").write_text("table orders")
    settings = hold_back(top, is_postgres=True)
    assert not [*top.iterdir()]
    assert not put_back(top, settings) and (top / ".psql_history").read_text() == "table orders"
