"""A path of the project keeps its data when the Compose file mounts a folder above or below it instead."""

from __future__ import annotations

import itertools
from pathlib import PurePosixPath

import pytest

from tests.simulated.lifecycle.app import service
from tests.simulated.project_folders.copies import Copy, files_in, sqlite_file, write

LAYOUTS = {
    "whole": [".:/app"],
    "both": [".:/app", "./var/data:/app/var/data"],
    "three": [".:/app", "./var:/app/var", "./var/data:/app/var/data"],
    "read-only code": [".:/app:ro", "./var/data:/app/var/data"],
    "middle": ["./var:/app/var"],
    "data": ["./var/data:/app/var/data"],
}
DATA = PurePosixPath("/app/var/data")


def data_folder(copy: Copy, path: PurePosixPath = DATA, name: str = "web"):
    """Returns where the task finds the path: in the deepest mount above it."""
    targets = (PurePosixPath(mount.target) for mount in copy.container(name).request.mounts)
    target = max(filter(path.is_relative_to, targets), key=lambda target: len(target.parts))
    return copy.mounted(str(target), name) / path.relative_to(target)


def with_production_data(laptop: Copy, mounts: list[str]) -> dict[str, bytes]:
    files = {"app.py": "1", ".gitignore": "*.db\n", "var/data/app.db": sqlite_file("laptop"), "var/data/schema": "1"}
    laptop.compose(*mounts).write(files).commit("app.py", ".gitignore", "var/data/schema").deploy()
    write(data_folder(laptop), {"app.db": sqlite_file("production"), "upload": "photo"})
    return files_in(data_folder(laptop))


@pytest.mark.parametrize(("before", "after"), [*itertools.permutations(LAYOUTS, 2)])
def test_the_app_keeps_its_data_and_tracked_files_follow(laptop, before, after):
    data = with_production_data(laptop, LAYOUTS[before])
    laptop.compose(*LAYOUTS[after]).commit().deploy()
    assert files_in(data_folder(laptop)) == data
    laptop.write({"var/data/schema": "2", "app.py": "2"}).commit().clone().deploy()
    assert files_in(data_folder(laptop)) == data | {"schema": b"2"}
    if LAYOUTS[after][0].startswith(".:"):
        assert laptop.seen("/app")["app.py"] == b"2"


@pytest.mark.parametrize(("before", "after"), [("whole", "data"), ("data", "whole")])
def test_it_keeps_them_through_down_too(laptop, before, after):
    data = with_production_data(laptop, LAYOUTS[before])
    for _ in range(2):
        laptop.cluster.fairway("rm", "shop", "--yes")
        laptop.compose(*LAYOUTS[after]).deploy()
        assert files_in(data_folder(laptop)) == data


def test_a_file_that_was_mounted_by_itself_keeps_its_data_within_its_folder(laptop):
    laptop.compose("./app.db:/app/app.db").write({"app.db": sqlite_file("laptop")}).commit().deploy()
    laptop.mounted("/app/app.db").write_bytes(rows := sqlite_file("production"))
    for _ in range(2):
        laptop.compose(".:/app").deploy()
        assert laptop.mounted("/app/app.db").read_bytes() == rows


def test_the_volume_of_a_slot_is_not_taken_for_a_subfolder(laptop):
    laptop.compose("./data:/data", **{"x-fairway": {"stateful": True}}).write({"data/a": "1"}).deploy()
    task = laptop.container().id
    laptop.deploy()
    assert laptop.container().id == task


def test_code_that_is_no_longer_mounted_replaces_no_task(laptop):
    with_production_data(laptop, LAYOUTS["whole"])
    laptop.compose(*LAYOUTS["data"]).commit().deploy()
    task = laptop.container().id
    said = laptop.write({"app.py": None, "new.py": "2"}).commit("new.py").deploy("--stop-on-loss").stderr
    assert laptop.container().id == task and ".py" not in said


def test_a_reader_of_the_whole_project_sees_the_data(laptop):
    data = with_production_data(laptop, LAYOUTS["whole"])
    laptop.compose(*LAYOUTS["data"], others={"backup": service(volumes=[".:/app:ro"])}).deploy()
    assert files_in(data_folder(laptop, name="backup")) == data


def test_a_file_that_git_now_ignores_stays_when_a_clone_lacks_it(laptop):
    files = {".env": "KEY=1", "uploads/a.jpg": "photo", "old.py": "1"}
    laptop.compose(".:/app").write(files).commit(*files).deploy()
    laptop.git("rm", "-qr", "--cached", ".env", "uploads")
    clone = laptop.write({".gitignore": ".env\nuploads/\n", "old.py": None}).commit(".gitignore").clone()
    for _ in range(2):
        assert "keeps .env and uploads/a.jpg" in clone.deploy("--stop-on-loss").stderr
        assert laptop.seen("/app").keys() == {".env", "uploads/a.jpg", ".gitignore", "compose.yaml"}
