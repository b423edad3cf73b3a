"""Volumes that begin with files of a project: what newer files do to them, by table and on a disk."""

from __future__ import annotations

import hashlib
import os
from pathlib import Path
from typing import Any

import pytest

from proto.shipped_pb2 import KeptFile, ProjectFacts, ShippedEntry, ShippedTree
from storage import project_sync
from storage.errors import InvalidMount
from storage.project_files import ProjectFiles, changed_names
from storage.project_sync_plan import plan_update
from storage.trees import read_all
from storage.unchanged import CHANGED_AGAIN_S, Unchanged
from tests.storage.layers import DIGESTS, USER, layer

pytestmark = pytest.mark.root


def entry(text: str) -> dict[bytes, ShippedEntry]:
    """ "x": a file with this content; "/": a folder; ">x": a link to x; "": nothing."""
    if not text:
        return {}
    if text == "/":
        return {b"f": ShippedEntry(path=b"f", kind=ShippedEntry.KIND_FOLDER)}
    if text.startswith(">"):
        return {b"f": ShippedEntry(path=b"f", kind=ShippedEntry.KIND_LINK, content=text[1:].encode())}
    return {b"f": ShippedEntry(path=b"f", kind=ShippedEntry.KIND_FILE, content=text.encode())}


@pytest.mark.parametrize(
    ("before", "present", "after", "becomes"),
    [
        # What was shipped last, what is there, what is shipped now -> written, removed, or kept and why.
        ("", "", "a", "write"),
        ("a", "a", "a", ""),
        ("a", "a", "b", "write"),
        ("a", "x", "a", ""),
        ("a", "x", "b", "CHANGED"),
        ("a", "b", "b", ""),
        ("a", "a", "", "remove"),
        ("a", "x", "", "REMOVED_BY_PROJECT"),
        ("a", "", "", ""),
        ("a", "", "a", ""),
        ("a", "", "b", "REMOVED_BY_APP"),
        ("", "x", "a", "ADDED"),
        ("", "a", "a", ""),
        ("", "x", "", ""),
        (">a", ">a", ">b", "write"),
        ("a", ">x", "b", "CHANGED"),
        ("a", "a", "/", "remove write"),
        ("/", "/", "/", ""),
        ("/", "x", "/", ""),
        ("", "x", "/", "ADDED"),
    ],
)
def test_three_versions_of_a_file_decide(before: str, present: str, after: str, becomes: str) -> None:
    update = plan_update(entry(before), entry(present), entry(after))
    done = ["remove"] * len(update.remove) + ["write"] * len(update.write)
    done += [KeptFile.Reason.Name(kept.reason).removeprefix("REASON_") for kept in update.kept]
    assert " ".join(done) == becomes


# ---- on a disk --------------------------------------------------------------------------------------------


class Volume:
    """One that is given versions of a project's files, with `seed` in the Compose file unless `facts` is changed."""

    def __init__(self, folder: Path) -> None:
        self.data = folder / "volume/data"
        self.data.mkdir(parents=True)
        self._files = ProjectFiles(folder / "project-files")
        self.facts: ProjectFacts | None = ProjectFacts(merges=True)

    def unpacked(self, **files: str) -> tuple[Path, str]:
        """Their folder and digest; "__" in a name stands for a slash."""
        named = {name.replace("__", "/"): text for name, text in files.items()}
        digest = "sha256:" + hashlib.sha256(repr(named).encode()).hexdigest()
        return self._files.unpack(digest, USER, layer(named, self.facts), 1_000_000), digest

    def follow(self, **files: str) -> list[str]:
        """What is kept."""
        unpacked, digest = self.unpacked(**files)
        tree = ShippedTree(digest=digest, facts=self.facts)
        root = os.open(unpacked, os.O_RDONLY)
        tree.entries.extend(read_all(root))
        os.close(root)
        told = project_sync.compare(self.data, tree).kept
        kept = project_sync.update_from_project(self.data, unpacked, digest)
        assert list(told) == list(kept)  # what a plan says is what comes
        return [os.fsdecode(each.path) for each in kept]

    def contents(self) -> dict[str, str]:
        found = {}
        for path in sorted(self.data.rglob("*")):
            name = str(path.relative_to(self.data))
            if path.is_symlink():
                found[name] = f">{path.readlink()}"
            elif path.is_file():
                found[name] = path.read_text()
        return found


@pytest.fixture
def volume(tmp_path: Path) -> Volume:
    return Volume(tmp_path)


def test_a_volume_begins_with_the_files_which_belong_to_the_containers_user(volume: Volume) -> None:
    assert volume.follow(a="1", sub__="", sub__b="2", link=">sub/b") == []
    assert volume.contents() == {"a": "1", "link": ">sub/b", "sub/b": "2"}
    for path in (volume.data, volume.data / "sub/b", volume.data / "link"):
        assert (path.lstat().st_uid, path.lstat().st_gid) == (USER.uid, USER.gid)
    assert (volume.data / "a").stat().st_mtime == 1000


def test_unchanged_files_follow_and_changed_ones_are_kept_and_named(volume: Volume) -> None:
    volume.follow(a="1", b="1", gone="1", lost="1", sub__="", sub__c="1")
    (volume.data / "b").write_text("app")
    (volume.data / "lost").write_text("app")
    (volume.data / "own").write_text("app")
    os.chown(volume.data / "a", 7, 7)
    (volume.data / "a").chmod(0o600)
    assert volume.follow(a="2", b="2", sub__="", sub__c="2") == ["b", "lost"]
    assert volume.contents() == {"a": "2", "b": "app", "lost": "app", "own": "app", "sub/c": "2"}
    info = (volume.data / "a").stat()
    assert (info.st_uid, info.st_mode & 0o777) == (7, 0o600)  # as the app has made it
    assert volume.follow(a="3", b="2", sub__="", sub__c="2") == []  # told once
    assert volume.follow(a="3") == ["b"]
    assert volume.contents() == {"a": "3", "b": "app", "lost": "app", "own": "app"}


def test_the_files_of_an_older_client_are_merged_but_remove_nothing_and_leave_databases(volume: Volume) -> None:
    volume.facts = None
    volume.follow(code="1", photo="1", db__="", db__PG_VERSION="15\n", db__table="1")
    (volume.data / "log").write_text("app")
    assert volume.follow(code="2", db__="", db__PG_VERSION="15\n", db__table="2") == ["db/table", "photo"]
    assert volume.contents() == {"code": "2", "photo": "1", "log": "app", "db/PG_VERSION": "15\n", "db/table": "1"}


def test_a_file_that_the_app_changes_during_an_update_stays(volume: Volume, monkeypatch: pytest.MonkeyPatch) -> None:
    volume.follow(a="1", b="1")
    apply = project_sync.apply

    def apply_after_writes(*arguments: Any) -> list[bytes]:
        for name in "abc":
            (volume.data / name).write_text("app")
        return apply(*arguments)

    monkeypatch.setattr(project_sync, "apply", apply_after_writes)
    files = volume.unpacked(a="2", c="2")
    assert [each.path for each in project_sync.update_from_project(volume.data, *files)] == [b"a", b"c"]
    assert volume.contents() == dict.fromkeys("abc", "app")


def test_restored_files_that_equal_the_projects_go_on_following_it(volume: Volume) -> None:
    volume.facts = ProjectFacts(git=ProjectFacts.GIT_NONE)
    (volume.data / "page").write_text("1")
    assert volume.follow(page="1") == volume.follow(page="2") == []
    assert volume.contents() == {"page": "2"}


def test_no_path_of_a_request_leads_out_of_the_volume(volume: Volume) -> None:
    with pytest.raises(InvalidMount, match="leads out"):
        project_sync.compare(volume.data, ShippedTree(digest="x", entries=[ShippedEntry(path=b"../volume.json")]))


def test_no_link_of_the_app_leads_out_of_the_volume(volume: Volume, tmp_path: Path) -> None:
    outside = tmp_path / "outside"
    outside.mkdir()
    (outside / "c").write_text("host")
    volume.follow(sub__="", sub__c="1", d="1")
    (volume.data / "sub/c").unlink()
    (volume.data / "sub").rmdir()
    (volume.data / "sub").symlink_to(outside)
    (volume.data / "d").unlink()
    (volume.data / "d").symlink_to(outside / "c")
    assert volume.follow(sub__="", sub__c="2", d="2") == ["d", "sub/c"]
    assert (outside / "c").read_text() == "host"
    assert volume.follow() == ["d", "sub"]
    assert (outside / "c").read_text() == "host"


def test_an_update_that_was_interrupted_is_made_again(volume: Volume) -> None:
    volume.follow(a="1", b="1")
    (volume.data / "a").write_text("2")  # which had been written when the power went
    assert volume.follow(a="2", b="2") == []
    assert volume.contents() == {"a": "2", "b": "2"}


def test_a_volume_is_unchanged_until_its_app_writes_something(volume: Volume) -> None:
    unchanged, now_s = Unchanged(), 0.0

    def is_unchanged(after_s: float = CHANGED_AGAIN_S) -> bool:
        nonlocal now_s
        now_s += after_s
        return unchanged.is_unchanged(volume.data, now_s)

    assert not is_unchanged()  # it was given nothing yet
    volume.follow(a="1", sub__="", sub__b="2")
    assert is_unchanged(1)
    os.chown(volume.data / "a", 7, 7)  # as many apps do when they start
    assert is_unchanged(1) and is_unchanged(1)
    (volume.data / "a").write_text("9")
    assert not is_unchanged(1)
    (volume.data / "a").write_text("1")
    assert not is_unchanged(1), "it is checked more rarely"
    assert is_unchanged()
    (volume.data / "a").write_text("9")
    assert not is_unchanged(1)
    volume.follow(a="9", sub__="", sub__b="2")
    assert is_unchanged(1), "there is a new version of it"
    (volume.data / "sub/new").touch()
    assert not is_unchanged(1)
    (volume.data / "sub/new").unlink()
    (volume.data / "sub/b").unlink()
    assert not is_unchanged()


def test_a_copy_of_a_tasks_own_is_compared_with_what_was_shipped(tmp_path: Path) -> None:
    files = ProjectFiles(tmp_path / "project-files")
    one = files.unpack(DIGESTS[1], USER, layer({"a": "1", "b": "1", "c": "1"}), 0)
    copy = files.unpack(DIGESTS[2], USER, layer({"a": "1", "b": "2", "d": "1"}), 0)
    assert changed_names(one, copy) == ["b", "c", "d"]
    assert changed_names(one, one) == []


def test_files_that_no_task_mounts_are_removed_and_odd_ones_refused(tmp_path: Path) -> None:
    files = ProjectFiles(tmp_path / "project-files")
    for digest in DIGESTS[:3]:
        files.unpack(digest, USER, layer({"a": "1"}), 0)
    files.keep_only({DIGESTS[1]})
    assert [files.path(digest, USER).exists() for digest in DIGESTS] == [False, True, False, False]
    with pytest.raises(InvalidMount, match="no digest"):
        files.path("../../etc", USER)
    with pytest.raises(InvalidMount, match="leads upwards"):
        files.unpack(DIGESTS[3], USER, layer({"../../out": "1"}), 0)
    assert not files.path(DIGESTS[3], USER).exists()
