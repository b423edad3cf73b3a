"""A host, and a project on a laptop."""

from __future__ import annotations

import pytest

from tests.simulated.project_folders.copies import Copy
from tests.simulated.world.disks.writers import Writers


@pytest.fixture(autouse=True)
def _without_git(monkeypatch: pytest.MonkeyPatch) -> None:
    """Replaces the fixture of this name: these tests run the real Git, without the user's settings."""
    monkeypatch.setenv("GIT_CONFIG_GLOBAL", "/dev/null")
    monkeypatch.setenv("GIT_CONFIG_NOSYSTEM", "1")


@pytest.fixture(autouse=True)
def _without_records(monkeypatch: pytest.MonkeyPatch) -> None:
    """Only the test writes to volumes here, as their app."""
    monkeypatch.setattr(Writers, "_write", lambda *_: None)


@pytest.fixture
def one(make_cluster):
    cluster = make_cluster(hosts=1)
    cluster.simulation.client_programs.add("git")
    cluster.load_image()
    return cluster


@pytest.fixture
def laptop(one) -> Copy:
    return Copy(one, one.folder / "laptop")
