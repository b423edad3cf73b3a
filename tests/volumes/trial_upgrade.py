"""Volumes of version 0.3.0 through an upgrade. Not part of CI: ./run test tests/volumes/trial_upgrade.py"""

from __future__ import annotations

import subprocess

import pytest

from raft.features import FEATURE_LEVEL
from tests.system.cluster import ROOT
from tests.system.conftest import make_lab
from tests.volumes.site import Site

pytestmark = pytest.mark.lab

RELEASED = "e6a954dd"
IMAGE = {"driver": "image", "x-fairway": {"size": "300m", "copies": 1, "interval": "2s"}}
APPS = {"plain": {}, "copied": IMAGE}


def test_tasks_and_data_stay_and_a_copy_still_takes_over(tmp_path):
    (build := tmp_path / "released").mkdir()
    packed = subprocess.run(["git", "-C", ROOT, "archive", RELEASED], capture_output=True, check=True)
    subprocess.run(["tar", "x", "-C", build], input=packed.stdout, check=True)
    with make_lab(3, build=build) as lab:
        site = Site(lab, tmp_path)

        def tasks() -> set[str]:
            return {task["meta"]["id"] for task in site.json("ps", "-a")}

        site.load_image("busybox")
        for app, volume in APPS.items():
            site.app(app, {"data": volume}, image="busybox:1")
            site.sh(app, "echo kept > /data/file; sync")
        site.fairway("volume", "snapshot", "copied/data", "before")
        site.wait(lambda: site.copied("copied/data"), "it has a copy")
        before = tasks()
        for host in lab.hosts():
            old = lab.change_build(host, None)
            site.wait(lambda host=host, old=old: lab.process_ids(host)["fairwayd"] != old, "the new build starts")
            site.wait_steady()
        site.wait(lambda: site.json("status")["cluster"]["feature_level"] == FEATURE_LEVEL, "the level rises")
        assert [site.sh(app, "cat /data/file") for app in APPS] == ["kept", "kept"]
        assert tasks() == before

        home = site.home("copied/data")
        lab.kill(home)
        site.wait(lambda: site.home("copied/data", site.other(home)) != home, "a copy takes over")
        lab.start(home)
        for app in APPS:
            site.wait(lambda app=app: site.sh(app, "cat /data/file") == "kept", f"{app} has its data")
        assert [each["name"] for each in site.volumes()["copied/data"]["snapshots"]] == ["before"]
