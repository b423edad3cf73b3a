"""What counts as data in a writable layer, and what is removed from it before the next start."""

from __future__ import annotations

import os
import stat

import pytest

from proto.objects_pb2 import TaskStatus
from runtime.written import LayerEntry, classify, entries_of, remove_stale_files


@pytest.mark.parametrize(
    ("path", "size_bytes", "changed_unix_ms", "expected"),
    [
        ("/var/lib/grafana/grafana.db", 1, 2, TaskStatus.WRITTEN_DATA),
        ("/srv/blog/post.md", 1, 2, TaskStatus.WRITTEN_DATA),
        ("/app/static/site.css", 1, 1, TaskStatus.WRITTEN_SCRATCH),
        ("/app/__pycache__/views.pyc", 1, 2, TaskStatus.WRITTEN_SCRATCH),
        ("/root/.ash_history", 1, 2, TaskStatus.WRITTEN_SCRATCH),
        ("/initialised", 0, 2, TaskStatus.WRITTEN_SCRATCH),
        ("/tmp/ready", 0, 2, TaskStatus.WRITTEN_NOTHING),
        ("/etc/hosts", 0, 0, TaskStatus.WRITTEN_NOTHING),
    ],
)
def test_classify(path, size_bytes, changed_unix_ms, expected):
    assert classify([LayerEntry(path, stat.S_IFREG, size_bytes, changed_unix_ms)], 1) == expected


def test_only_stale_files_within_the_layer_are_removed(tmp_path):
    (folder := tmp_path / "layer/app").mkdir(parents=True)
    for each in (folder / "server.pid", folder / "count", tmp_path / "outside.pid"):
        each.write_text("1\n")
    (folder / "drawing.pid").write_text("pipes and instruments")
    (folder / "link").symlink_to(tmp_path)
    os.mknod(folder / "server.sock", stat.S_IFSOCK)
    (marker := tmp_path / "layer/tmp/ready").parent.mkdir()
    marker.touch()
    remove_stale_files(folder.parent)
    assert not marker.exists()
    assert {each.path for each in entries_of(folder)} == {"/count", "/drawing.pid", "/link"}
    assert (tmp_path / "outside.pid").exists()


def test_a_folder_that_becomes_a_link_is_not_entered(tmp_path):
    (folder := tmp_path / "layer/app").mkdir(parents=True)
    entries = entries_of(folder.parent)
    assert next(entries).path == "/app"
    folder.rmdir()
    folder.symlink_to(tmp_path)
    assert not list(entries)


def test_what_is_too_deep_to_see_counts_as_data(tmp_path):
    (bottom := tmp_path.joinpath(*"d" * 130)).mkdir(parents=True)
    (bottom / "rows").write_text("1")
    assert classify(entries_of(tmp_path), 0) == TaskStatus.WRITTEN_DATA
