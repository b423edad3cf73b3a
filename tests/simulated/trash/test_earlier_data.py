"""A deploy that starts with empty volumes says where the project's earlier data are, and only then."""

from __future__ import annotations

import json
import re

import pytest

from tests.simulated.data_backups.app import read, write
from tests.simulated.trash.app import deploy, down, follow, seen, wait_entries
from tests.simulated.volumes import compose


@pytest.mark.parametrize("keys", [{}, {"x-fairway": {"stateful": True}}], ids=["shared", "for each task"])
def test_a_deploy_after_down_with_volumes_names_them_all(one, keys):
    one.load_image(volumes=["/data/db"])
    deploy(one, **keys)
    write(one, rows="named", db__rows="anonymous")
    down(one, "-v")
    wait_entries(one, 2)
    told = deploy(one, **keys)
    assert re.search("starts without the data that it had in volume db/data.* anonymous volumes", told.stderr)
    assert told.stderr.count("trash restore") == 1
    follow(one, told)
    assert (read(one, "rows"), read(one, "db/rows")) == ("named", "anonymous")


def test_a_deploy_names_a_removed_volume_once(one):
    one.load_image()
    deploy(one)
    write(one, rows="mine")
    down(one)
    one.fairway("volume", "rm", "db/data")
    wait_entries(one, 1)
    told = deploy(one)
    assert "trash" not in deploy(one, environment={"A": "b"}).stderr
    follow(one, told)
    assert read(one, "rows") == "mine"


def deploy_folder(cluster, name):
    """Deploys a project that is named after its folder."""
    file = json.loads(compose(name, {"data": {}}))
    del file["name"]
    (folder := cluster.folder / name).mkdir(exist_ok=True)
    (folder / "compose.yaml").write_text(json.dumps(file))
    return cluster.fairway("deploy", str(folder / "compose.yaml"), "--settle", "0s")


@pytest.fixture(params=["running", "removed"])
def first_app(one, request):
    one.load_image()
    deploy_folder(one, "db")
    write(one, rows="mine")
    if request.param == "removed":
        one.fairway("rm", "db")
    return request.param


def test_another_project_with_the_same_names_is_no_rename(one, first_app):
    said = deploy_folder(one, "wiki").stderr
    assert "rename" not in said and "fairway rm" not in said


def test_a_renamed_folder_is_recognised(one, first_app):
    (one.folder / "db").rename(one.folder / "wiki")
    told = deploy_folder(one, "wiki")
    assert "fairway rm" not in told.stderr
    assert "wiki is a new app" in told.stdout
    if first_app == "running":
        one.fairway("rm", "db")
    follow(one, told)
    assert seen(one, "/data/rows", "wiki") == b"mine"
