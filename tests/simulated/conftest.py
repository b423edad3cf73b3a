"""Simulated clusters for tests. `SEEDS=A..B` runs each test with these seeds in place of its own."""

from __future__ import annotations

import contextlib
import os
import zlib
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.simulated.receivers import Receivers, installed
from tests.simulated.world.cluster import STORY_LINES_MAX, Cluster, simulated_cluster
from tests.simulated.world.disks.parts import unpack_whole_stream
from tests.simulated.world.regions import World, simulated_world


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    if "seed" in metafunc.fixturenames and (seeds := os.environ.get("SEEDS")):
        first, _, last = seeds.partition("..")
        metafunc.parametrize("seed", range(int(first), int(last or first) + 1))


@pytest.fixture(autouse=True)
def _without_git(monkeypatch: pytest.MonkeyPatch) -> None:
    """A simulation starts no program, and a file from standard input counts as one of this checkout."""
    monkeypatch.setattr("cli.git._output", lambda *_, **__: None)


@pytest.fixture(autouse=True)
def _imports_without_threads(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("daemon.agent.volumes.importing.unpack_stream", unpack_whole_stream)


@pytest.fixture
def seed(request: pytest.FixtureRequest) -> int:
    return zlib.crc32(request.node.name.encode()) % 1_000_000


@pytest.fixture
def make_cluster(seed: int, tmp_path: Path) -> Iterator[Callable[..., Cluster]]:
    """Takes the arguments of `simulated_cluster`. Once a test."""
    with contextlib.ExitStack() as stack:
        made: list[Cluster] = []

        def make(hosts: int = 3, workers: int = 0, **settings: object) -> Cluster:
            made.append(stack.enter_context(simulated_cluster(seed, tmp_path, hosts, workers, **settings)))
            return made[0]

        yield make
        for cluster in made:  # pytest shows it where the test has failed
            print(f"SEEDS={seed} replays this", *cluster.story()[-STORY_LINES_MAX:], sep="\n")  # noqa: T201


@pytest.fixture
def make_world(seed: int, tmp_path: Path) -> Iterator[Callable[..., World]]:
    """`make_world(eu=3, us=1)`: clusters with so many hosts, not yet paired. Once a test."""
    with contextlib.ExitStack() as stack:
        made: list[World] = []

        def make(**hosts: int) -> World:
            made.append(stack.enter_context(simulated_world(seed, tmp_path, hosts)))
            return made[0]

        yield make
        for world in made:
            print(f"SEEDS={seed} replays this", *world.story()[-STORY_LINES_MAX:], sep="\n")  # noqa: T201


@pytest.fixture
def cluster(make_cluster: Callable[..., Cluster]) -> Cluster:
    """Three voters."""
    return make_cluster()


@pytest.fixture
def image(cluster: Cluster) -> None:
    """`cluster` has static-web:1."""
    cluster.load_image()


@pytest.fixture
def single(make_cluster: Callable[..., Cluster]) -> Cluster:
    """One host, which is cheapest."""
    return make_cluster(hosts=1)


@pytest.fixture
def passphrase(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> str:
    """The path of a file with the passphrase for backups."""
    monkeypatch.setattr("proto.formats.passphrase.SCRYPT_LOG2_N", 10)  # the real cost is half a second for each use
    path = tmp_path / "passphrase"
    path.write_text("correct horse battery staple\n")
    path.chmod(0o600)
    return str(path)


@pytest.fixture
def receivers() -> Iterator[Receivers]:
    with installed() as found:
        yield found
