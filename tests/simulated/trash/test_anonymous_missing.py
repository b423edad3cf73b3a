"""A task waits for an anonymous volume whose disk is missing."""

from __future__ import annotations

import shutil

import pytest

from tests.simulated.data_backups.app import read, write
from tests.simulated.trash.app import deploy


@pytest.fixture
def saved_disk(one, tmp_path):
    """Boots the host with an empty folder of volumes, and returns where the real one is."""
    one.load_image(volumes=["/data/db"])
    deploy(one, named={})
    write(one, db__rows="mine")
    host = one.leader()
    host.cut_power()
    shutil.copytree(host.config.storage.volumes_folder, tmp_path / "disk")
    host.disks.replace()
    host.power_on()
    one.sleep(120)
    assert not one.serving("db/s")
    assert "its data are missing" in one.fairway("why", "db/s", ok=False).stdout
    return tmp_path / "disk"


def test_it_starts_with_its_data_once_the_disk_is_back(one, saved_disk):
    shutil.copytree(saved_disk, one.leader().config.storage.volumes_folder, dirs_exist_ok=True)
    one.sleep(30)
    assert read(one, "db/rows") == "mine"
    assert "missing" not in one.fairway("doctor", ok=False).stdout


def test_it_starts_empty_on_request(one, saved_disk):
    one.fairway("deploy", str(one.folder / "compose.yaml"), "--renew-anon-volumes")
    assert read(one, "db/rows") is None
    one.sleep(30)
    assert "missing" not in one.fairway("doctor", ok=False).stdout
