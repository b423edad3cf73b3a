"""A member knows where its state should be, whatever the state folder has now."""

from __future__ import annotations

import json
import shutil
from pathlib import Path

import pytest

from daemon.node.config.sections import HostConfig
from daemon.server.local.state_disk import StateDisk


def disk_of(folder: Path, state: str = "state", machine_id: str = "one") -> StateDisk:
    return StateDisk(HostConfig(state_folder=folder / state), folder / "versions", lambda: machine_id)


@pytest.fixture
def member(tmp_path: Path) -> StateDisk:
    for name in ("state", "versions"):
        (tmp_path / name).mkdir()
    disk_of(tmp_path).note_entered("prod", "host-1")
    return disk_of(tmp_path)


def test_a_disk_that_is_not_mounted_is_named(tmp_path: Path, member: StateDisk) -> None:
    (file,) = (tmp_path / "versions").iterdir()
    file.write_text(json.dumps(json.loads(file.read_text()) | {"mount_point": "/mnt/gone", "source": "/dev/sdx1"}))
    said = member.why_elsewhere(has_identity=False)
    assert "host-1 of the cluster prod" in said and "/dev/sdx1 is not mounted at /mnt/gone" in said
    assert not member.why_elsewhere(has_identity=True)


def test_a_new_setting_without_the_state_names_the_old_folder(tmp_path: Path, member: StateDisk) -> None:
    assert f"last in {tmp_path / 'state'}" in disk_of(tmp_path, "other").why_elsewhere(has_identity=False)


def test_the_old_copy_is_refused_after_a_move_but_a_move_back_is_not(tmp_path: Path, member: StateDisk) -> None:
    shutil.copytree(tmp_path / "state", tmp_path / "new")
    moved = disk_of(tmp_path, "new")
    assert not moved.why_elsewhere(has_identity=True)
    moved.note_entered("prod", "host-1")
    assert "an old copy of its state" in member.why_elsewhere(has_identity=True)
    shutil.copytree(tmp_path / "new", tmp_path / "state", dirs_exist_ok=True)
    assert not member.why_elsewhere(has_identity=True)


def test_a_host_that_has_left_or_is_a_clone_is_new(tmp_path: Path, member: StateDisk) -> None:
    assert disk_of(tmp_path, machine_id="two").record() is None
    assert member.record() is not None
    member.forget()
    assert member.record() is None
