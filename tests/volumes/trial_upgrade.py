"""Volumes of version 0.3.0 through an upgrade. Not part of CI: ./run test tests/volumes/trial_upgrade.py"""

from __future__ import annotations

import pytest

from tests.system.releases import COPIED, released

pytestmark = pytest.mark.lab

APPS = {"plain": {}, "copied": COPIED}


def test_tasks_and_data_stay_and_a_copy_still_takes_over(tmp_path_factory):
    with released("0.3.0", 3, tmp_path_factory) as site:
        lab = site.lab

        def tasks() -> set[str]:
            return {task["meta"]["id"] for task in site.json("ps", "-a")}

        site.load_image("busybox")
        for app, volume in APPS.items():
            site.app(app, {"data": volume}, image="busybox:1")
            site.sh(app, "echo kept > /data/file; sync")
        site.fairway("volume", "snapshot", "copied/data", "before")
        site.wait(lambda: site.copied("copied/data"), "it has a copy")
        before = tasks()
        site.upgrade_all()
        assert [site.sh(app, "cat /data/file") for app in APPS] == ["kept", "kept"]
        assert tasks() == before

        home = site.home("copied/data")
        lab.kill(home)
        site.wait(lambda: site.home("copied/data", site.other(home)) != home, "a copy takes over")
        lab.start(home)
        for app in APPS:
            site.wait(lambda app=app: site.sh(app, "cat /data/file") == "kept", f"{app} has its data")
        assert [each["name"] for each in site.volumes()["copied/data"]["snapshots"]] == ["before"]
