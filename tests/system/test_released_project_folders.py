"""Volumes that 0.19.3 has filled from a project's folders, through an upgrade and the first deploys after it."""

from __future__ import annotations

import json

import pytest

from tests.simulated.project_folders.copies import Copy
from tests.system.cluster import run_in_task
from tests.system.releases import released

pytestmark = [pytest.mark.lab, pytest.mark.release(seconds=60)]

FILES = "cd /; grep -r . app uploads | sort"


def test_tasks_go_on_and_a_clone_removes_nothing(tmp_path_factory: pytest.TempPathFactory) -> None:
    with released("0.19.3", 1, tmp_path_factory) as cluster:
        cluster.load_image("static-web")
        web = {"image": "static-web:1", "init": True, "volumes": ["./src:/app", "./uploads:/uploads"]}
        files = {"src/main": "one", "src/built": "one", "uploads/.gitkeep": "", "uploads/old.jpg": "photo"}
        laptop = Copy(None, cluster.folder / "laptop")
        laptop.write({"compose.yaml": json.dumps({"name": "shop", "services": {"web": web}}), **files})
        laptop.commit("src/main", "uploads/.gitkeep")
        cluster.old_client("deploy", str(laptop.folder / "compose.yaml"), "--settle", "0s")
        run_in_task(cluster, "shop/web", "sh", "-c", "echo line >/app/log")
        before, tasks = run_in_task(cluster, "shop/web", "sh", "-c", FILES), cluster.running()

        def deploy(copy: Copy) -> str:
            cluster.fairway("deploy", str(copy.folder / "compose.yaml"), "--settle", "0s", "--stop-on-loss")
            return run_in_task(cluster, "shop/web", "sh", "-c", FILES)

        cluster.upgrade_all()
        assert cluster.running() == tasks
        assert deploy(laptop) == deploy(laptop.clone("--depth=1")) == before and "old.jpg:photo" in before
        assert cluster.running() == tasks
        edited = before.replace("main:one", "main:two")
        assert deploy(laptop.write({"src/main": "two"}).commit().clone("--depth=1")) == edited
        cluster.fairway("rollback", "shop")
        assert run_in_task(cluster, "shop/web", "sh", "-c", FILES) == before
        cluster.old_client("deploy", str(laptop.clone().folder / "compose.yaml"), "--settle", "0s")
        assert run_in_task(cluster, "shop/web", "sh", "-c", FILES) == edited
