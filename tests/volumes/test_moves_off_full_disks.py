"""`volume move` is the way out of a full disk, so it needs no free block or inode there."""

from __future__ import annotations

import json
import signal

import pytest

from tests.system.conftest import keep_logs, make_lab
from tests.system.full_disk import filled_from_outside
from tests.volumes.site import Site

pytestmark = pytest.mark.lab

FULL, OTHER = "host-2", "host-1"
VOLUMES = {
    "folder": {},
    "ext4": {"driver": "image", "x-fairway": {"size": "32m", "filesystem": "ext4"}},
    "btrfs": {"driver": "image", "x-fairway": {"size": "300m", "filesystem": "btrfs"}},
}


def test_volumes_leave_a_disk_that_is_kept_full(tmp_path):
    with make_lab(2, disk_bytes=1 << 30) as lab:
        site = Site(lab, tmp_path)
        try:
            site.load_image("busybox")
            site.fairway("host", "cordon", OTHER)
            service = {"image": "busybox:1", "init": True, "command": ["sleep", "1d"]}
            service["volumes"] = [f"{name}:/{name}" for name in VOLUMES]
            site.deploy(json.dumps({"name": "db", "services": {"s": service}, "volumes": VOLUMES}))
            site.sh("db", " && ".join(f"echo {name} >/{name}/rows" for name in VOLUMES))
            site.fairway("host", "activate", OTHER)
            ids = {volume["meta"]["id"] for volume in site.volumes().values()}
            with filled_from_outside(site, FULL):
                site.restart(FULL, signal.SIGTERM)  # whatever the daemon held in reserve is gone
                site.wait_steady()
                site.fairway("volume", "move", "db/folder", OTHER, "--timeout", "1m")
                site.wait(lambda: not any(volume["copies"] for volume in site.volumes().values()), "the old data go")
                assert not ids & {path.name for path in (lab.paths.disk(FULL) / "volumes").iterdir()}
            site.wait(lambda: any(task["status"]["ready"] for task in site.tasks("db/s")), "the task runs again")
            assert site.sh("db", "cat /*/rows").split() == sorted(VOLUMES)
            assert {site.home(f"db/{name}") for name in VOLUMES} == {OTHER} and not site.json("trash", "ls")
        finally:
            keep_logs(lab)
