"""Runs the commands of the guides "Undo a mistake" and "Rename an app", with a stand-in for PostgreSQL."""

from __future__ import annotations

import re
import shlex
import tarfile
from pathlib import Path

import pytest

from spec.pages import DOCS
from tests.simulated.trash.app import entries, exported, load
from tests.simulated.world.cluster import Cluster

DATA = "/var/lib/postgresql/data"
EXAMPLE_ID = "3f9c21ab"


class Reader:
    """Follows a guide in the current folder."""

    def __init__(self, cluster: Cluster, page: str) -> None:
        self._cluster = cluster
        self._text = (DOCS / "guides" / page).read_text()
        (self._compose,) = re.findall(r"(?s)```yaml\n(.*?)```", self._text)

    def save(self, old: str = "", new: str = "") -> None:
        """Saves the page's Compose file, with one change."""
        assert old in self._compose
        Path("compose.yaml").write_text(self._compose.replace(old, new))

    def start(self, old: str = "", new: str = "") -> list[bytes | None]:
        """Deploys the app, writes to it, and returns its rows and password."""
        self._cluster.load_image("postgres:17", volumes=[DATA])
        self.save(old, new)
        self._cluster.fairway("deploy", "--settle", "0s")
        self._database("shop").write(f"{DATA}/rows", b"mine")
        found = self.rows_and_password()
        assert all(found)
        return found

    def follow(self, heading: str) -> str:
        """Runs a section's commands with the id of the newest removal, and returns what they print."""
        section = self._text.split(f"\n## {heading}\n")[1].partition("\n## ")[0]
        printed = ""
        for line in re.findall(r"(?m)^ *fairway (.+)$", section):
            removal = entries(self._cluster)[0]["id"].partition("-")[0] if EXAMPLE_ID in line else ""
            done = self._cluster.fairway(*shlex.split(line.replace(EXAMPLE_ID, removal)))
            printed += done.stdout + done.stderr
        return printed

    def rows_and_password(self, app: str = "shop") -> list[bytes | None]:
        return [*map(self._database(app).read, (f"{DATA}/rows", "/run/secrets/db-password"))]

    def _database(self, app: str):
        cluster, name = self._cluster, f"{app}/db"

        def current():
            return [each for each in cluster.serving(name) if each.generation == cluster.service(name).generation]

        cluster.wait_stored(current, "the database runs")
        return cluster.container(current()[0])


@pytest.fixture(autouse=True)
def _in_project(tmp_path, monkeypatch):
    (project := tmp_path / "project").mkdir()
    monkeypatch.chdir(project)


def test_each_mistake_is_undone(one):
    reader = Reader(one, "undo.md")
    before = reader.start(DATA, "/var/lib/postgresql")
    reader.save()
    assert "fairway volume rename shop/db.1@" in reader.follow("You mounted the volume at the wrong path")
    assert reader.rows_and_password() == before

    one.fairway("down", "--volumes")
    reader.follow("You removed an app with its volumes")
    assert reader.rows_and_password() == before

    one.fairway("scale", "shop/db=0")
    load(one, "shop/data", "--replace", rows="wrong")
    one.fairway("scale", "shop/db=1")
    assert "To undo" in reader.follow("You replaced the wrong data")
    reader.follow("Look at the old data first")
    with tarfile.open("old-data.tar") as archive:
        assert archive.extractfile("./rows").read() == b"wrong"
    assert reader.rows_and_password() == before

    one.fairway("down", "--volumes")
    restored = one.fairway("trash", "restore", entries(one)[0]["id"], "--into-app", "shop-old")
    assert "shop-old_db-password" in restored.stdout and exported(one, "shop-old/data", "rows") == "mine"

    reader.follow("Delete data for good")
    assert not entries(one)


@pytest.mark.parametrize("deployed_first", [False, True])
def test_a_renamed_app_has_its_rows_and_password(one, deployed_first):
    reader = Reader(one, "rename.md")
    before = reader.start()
    reader.save("name: shop", "name: store")
    if deployed_first:
        one.fairway("deploy", "--settle", "0s")
    reader.follow("If you have already deployed the new name" if deployed_first else "Move the data to the new name")
    assert reader.rows_and_password("store") == before
    assert one.fairway("volume", "ls", "-q").stdout.split() == ["store/data"]
