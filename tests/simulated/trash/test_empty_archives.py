"""An archive or a backup without files, or one that was cut short, replaces no data."""

from __future__ import annotations

import gzip

import pytest

from tests.simulated.backups import add_target
from tests.simulated.data_backups.app import stop, write
from tests.simulated.trash.app import deploy, entries, exported, follow, load
from tests.simulated.volumes import Data
from tests.storage.archives import archive

WHOLE = archive(("./", None, 0o755), ("./a", b"x" * 700, 0o644), ("./rows", b"theirs", 0o644))
WITHOUT_FILES = {
    "tar of a missing folder": bytes(10240),
    "the same through gzip": gzip.compress(bytes(10240)),
    "tar of a bare mount point": archive(("./", None, 0o755)),
    "only folders": archive(("./", None, 0o755), ("./lost+found", None, 0o700), ("./base/1", None, 0o700)),
    "a disk image": bytes(1024) + b"superblock" * 1000,
}


def stopped_with_data(cluster, volume=None) -> None:
    cluster.load_image()
    deploy(cluster, named={"data": volume or {}})
    write(cluster, rows="mine")
    stop(cluster)


def bring(cluster, content: bytes, *options: str, ok: bool = True):
    (path := cluster.folder / "archive").write_bytes(content)
    return cluster.fairway("volume", "import", "db/data", str(path), "--replace", *options, ok=ok)


def test_an_archive_without_files_replaces_nothing(one):
    stopped_with_data(one)
    for name, content in WITHOUT_FILES.items():
        refused = bring(one, content, ok=False)
        assert refused.returncode == 1 and "--allow-empty" in refused.stderr, name
    assert exported(one, "db/data", "rows") == "mine" and not entries(one)


def test_an_archive_that_was_cut_short_replaces_nothing(one):
    stopped_with_data(one)
    end = WHOLE.index(b"theirs") + 512
    compressed = gzip.compress(WHOLE)
    for content in (*(WHOLE[:length] for length in range(0, end + 1, 256)), compressed[:-4], gzip.compress(b"")):
        assert bring(one, content, "--allow-empty", ok=False).returncode == 1, len(content)
    assert exported(one, "db/data", "rows") == "mine" and not entries(one)


def test_a_volume_is_emptied_on_request_and_that_can_be_undone(one):
    stopped_with_data(one)
    emptied = bring(one, WITHOUT_FILES["tar of a bare mount point"], "--allow-empty")
    assert "the archive has no files" in emptied.stderr
    with pytest.raises(KeyError):
        exported(one, "db/data", "rows")
    assert "the archive has no files" in bring(one, bytes(10240)).stderr  # nothing is left to lose
    follow(one, emptied)
    assert exported(one, "db/data", "rows") == "mine"


def test_an_archive_without_files_does_not_end_the_wait_for_a_restore(cluster):
    add_target(cluster)
    host = cluster.followers()[0]
    cluster.fairway("volume", "create", "photos", "--host", host.name, "--backup-to", "offsite")
    load(cluster, "photos", rows="mine")
    host.cut_power()
    cluster.fairway("host", "rm", "--force", host.name)
    assert "--allow-empty" in cluster.fairway("volume", "import", "photos", str(_empty_file(cluster)), ok=False).stderr
    assert Data(cluster, "photos").volume.backup_status.awaited


def _empty_file(cluster):
    (path := cluster.folder / "empty.tar").write_bytes(bytes(10240))
    return path


def test_a_backup_without_files_replaces_data_only_if_it_is_named(one):
    add_target(one)
    one.load_image()
    deploy(one, named={"data": {}}, scale=0)
    load(one, "db/data")
    (run,) = one.json("volume", "backup", "db/data", "--to", "offsite")["runs"]
    load(one, "db/data", rows="mine")
    refused = one.fairway("volume", "restore", "db/data", "--from", "offsite", "--replace", ok=False)
    assert "has no files" in refused.stderr and "--backup" in refused.stderr
    assert exported(one, "db/data", "rows") == "mine"
    backup_id = run["run"]["result"]["snapshot"]["id"]
    one.fairway("volume", "restore", "db/data", "--from", "offsite", "--replace", "--backup", backup_id)
    with pytest.raises(KeyError):
        exported(one, "db/data", "rows")
