from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

from cli import git
from daemon.network.ingress import validation
from daemon.network.ingress.plan import ProxyView
from tests.simulated.access.images import Registries
from tests.simulated.releases.checkouts import FakeBuilder, fake_git
from tests.simulated.world.cluster import Cluster


@pytest.fixture(autouse=True)
def _without_programs(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(git, "_git", fake_git)
    monkeypatch.setattr(validation, "refusal", lambda *_: "")
    monkeypatch.setattr(ProxyView, "desired", lambda _: None)


@pytest.fixture
def registries(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Registries:
    """Docker Hub gives nothing, as for the name of a private app."""
    made = Registries(tmp_path, monkeypatch)
    made.add("registry-1.docker.io").password = "unknown"
    return made


@pytest.fixture
def builder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, registries: Registries) -> FakeBuilder:
    return FakeBuilder(tmp_path).install(monkeypatch)


@pytest.fixture
def cluster(make_cluster: Callable[..., Cluster]) -> Cluster:
    """One host, with static-web:1."""
    made = make_cluster(hosts=1)
    made.load_image()
    return made
