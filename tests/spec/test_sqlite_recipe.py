"""The scripts of the SQLite recipe, run on a folder. tests/volumes/test_recipes.py runs them in a task."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

import pytest

from proto.containers_pb2 import Hook
from proto.data_backups_pb2 import BackupHooks
from proto.objects_pb2 import ContainerSpec, Mount
from spec.volumes.backup_recipes import RECIPES, with_commands
from storage.errors import StorageFailure
from storage.file_dumps import pack_files, put_files
from storage.volume_import import STAGING_NAME

pytestmark = pytest.mark.root


def run(shell: list[str], hook: Hook, given: bytes = b"") -> bytes:
    variables = {**os.environ, **hook.environment}
    return subprocess.check_output([*shell, *hook.command], input=given, env=variables)


def sql(path: Path, statement: str) -> str:
    path.parent.mkdir(parents=True, exist_ok=True)
    return subprocess.check_output(["sqlite3", path, statement], text=True).strip()


@pytest.mark.parametrize("shell", [[], ["busybox"]], ids=["debian", "busybox"])
def test_it_brings_back_all_that_it_excludes_and_leaves_other_mounts_alone(tmp_path: Path, shell: list[str]) -> None:
    def hooks(top: Path, *mounts: str) -> BackupHooks:
        container = ContainerSpec(mounts=[Mount(target=f"{top}/{each}") for each in ("", *mounts)])
        return with_commands(BackupHooks(recipe="sqlite"), container, str(top))

    old, new, names = tmp_path / "old", tmp_path / "new", ("app.db", "index.db/part.db", "my [books]/a.db", "b/a.db")
    for name in names:
        sql(old / name, "create table t as select 'old'")
    (old / "index.db/segment").write_text("kept")
    (old / "current.db").symlink_to("app.db")
    for name in names[2:]:
        sql(new / name, "create table t as select 'new'")
    dump = run(shell, hooks(old, "my [books]").dump)
    run(shell, hooks(new, "b").load, dump)
    assert [sql(new / name, "select * from t") for name in names] == ["old", "old", "new", "new"]
    assert (new / "index.db/segment").read_text() == "kept" and (new / "current.db").readlink() == Path("app.db")


def test_an_older_host_loads_the_dump_that_a_host_has_packed(tmp_path: Path) -> None:
    old, new = tmp_path / "old", tmp_path / "new"
    sql(old / "mounted/a/b/app.db", "create table t as select 'live'")
    sql(old / "elsewhere.db", "create table t (n)")
    sql(copy := tmp_path / "copy", "create table t as select 'copy'")
    (old / "mounted/current.db").symlink_to("a/b/app.db")
    new.mkdir()
    dump = b"".join(pack_files(old, "mounted", RECIPES["sqlite"].file_names, {"mounted/a/b/app.db": copy}, ()))
    run([], with_commands(BackupHooks(recipe="sqlite"), ContainerSpec(), str(new)).load, dump)
    assert sql(new / "current.db", "select * from t") == "copy" and not (new / "elsewhere.db").exists()


@pytest.mark.parametrize("shell", [[], ["busybox"]], ids=["debian", "busybox"])
def test_a_host_unpacks_a_whole_dump_and_follows_no_link(tmp_path: Path, shell: list[str]) -> None:
    old, outside = tmp_path / "old", tmp_path / "outside"
    sql(old / "sub/app.db", "create table t as select 'old'")
    dump = run(shell, with_commands(BackupHooks(recipe="sqlite"), ContainerSpec(), str(old)).dump)

    def unpack(case: str, content: bytes) -> Path:
        (top := tmp_path / STAGING_NAME / case / "data").mkdir(parents=True, exist_ok=True)
        top.with_name("dump").write_bytes(content)
        put_files(top.with_name("dump"), top, ".", RECIPES["sqlite"].file_names)
        return top

    top = unpack("whole", dump)
    assert sql(top / "sub/app.db", "select * from t") == "old" and [*top.parent.iterdir()] == [top]
    with pytest.raises(StorageFailure, match="cannot be unpacked"):
        unpack("cut", dump[: dump.rindex(b"end\0")] + bytes(1024))
    outside.mkdir()
    (tmp_path / STAGING_NAME / "link/data").mkdir(parents=True)
    (tmp_path / STAGING_NAME / "link/data/sub").symlink_to(outside)
    with pytest.raises(StorageFailure, match="must be a folder"):
        unpack("link", dump)
    assert not [*outside.iterdir()]
