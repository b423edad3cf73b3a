"""One three-host lab for the tests of the whole; each test leaves it whole."""

from __future__ import annotations

import contextlib
import logging
import os
import shutil
import uuid
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from lab import cgroups
from lab.cluster import Lab
from lab.sites import parse_sites
from tests.small_disk import small_disk
from tests.system.cluster import APP, Cluster

REPLICAS = 6
# Modules whose tests look at all that runs, or need all the room of the hosts.
COUNTS_ALL = frozenset(
    ["budgets", "churn", "containers", "devices", "growth", "operating", "placement", "precedence", "workloads"]
)
SMALL_DISK_BYTES = 320 << 20
SHARED_CLUSTERS = frozenset(["cluster", "lonely", "disaster", "grown", "mixed"])  # fixtures
# Beside other labs on two processors, a daemon may need more than the 10 s after which its tasks are replaced.
SLOW_RESTARTS = "host_restart_ms = 30000\nwithdraw_wait_ms_max = 32000\n"

_shared: list[Cluster] = []  # `cluster`, while it is up


@pytest.fixture(scope="package")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Three hosts, one cluster, the images of the tests loaded. FAIRWAY_TEST_LAB names one that is up already
    and stays up: what is quick while tests are written."""
    with contextlib.ExitStack() as stack:
        if up_already := os.environ.get("FAIRWAY_TEST_LAB"):
            lab = Lab.open(up_already)
        else:
            lab = stack.enter_context(make_lab(3))
        made = Cluster(lab, tmp_path_factory.mktemp("site"))
        for image in ("static-web", "shop-api"):
            made.load_image(image)
        lab.client()
        _shared.append(made)
        stack.callback(_shared.clear)
        yield made
        keep_logs(lab)


@pytest.fixture(scope="module")
def lonely(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Another cluster, of one host whose disk is small."""
    folder = tmp_path_factory.mktemp("small-disk")
    with contextlib.ExitStack() as stack:
        stack.enter_context(small_disk(folder, SMALL_DISK_BYTES))
        lab = stack.enter_context(make_lab(1, state_folder=folder / "disk/lab"))
        made = Cluster(lab, tmp_path_factory.mktemp("lonely"))
        made.load_image("busybox")
        yield made
        keep_logs(lab)


@pytest.fixture
def deployed(cluster: Cluster) -> Iterator[Callable[[str], str]]:
    """Deploys an app under a name of its own, given the text below `services:`; removed afterwards."""
    names: list[str] = []

    def deploy(services: str) -> str:
        name = f"app-{uuid.uuid4().hex[:6]}"
        names.append(name)
        cluster.deploy(f"name: {name}\n{services}")
        return name

    yield deploy
    for name in names:
        cluster.let_go(name)


@pytest.fixture
def buildah(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Makes builds use a Buildah that needs no privileges and keeps all it has in the test's folder."""
    storage = f'[storage]\ndriver = "vfs"\ngraphroot = "{tmp_path}/graph"\nrunroot = "{tmp_path}/run"\n'
    (tmp_path / "storage.conf").write_text(storage)
    monkeypatch.setenv("CONTAINERS_STORAGE_CONF", str(tmp_path / "storage.conf"))
    monkeypatch.setenv("BUILDAH_ISOLATION", "chroot")
    monkeypatch.setenv("FAIRWAY_BUILDER", "buildah")


@pytest.fixture(autouse=True)
def _alone(request: pytest.FixtureRequest) -> None:
    """Most tests begin while the app of the one before is still on its way out."""
    name = request.path.stem.removeprefix("test_")
    if name in COUNTS_ALL and "cluster" in request.fixturenames:
        request.getfixturevalue("cluster").settle()


@pytest.fixture(autouse=True)
def _steady(request: pytest.FixtureRequest) -> None:
    """No test meets what is left of a restart or an election of the one before."""
    for name in SHARED_CLUSTERS.intersection(request.fixturenames):
        request.getfixturevalue(name).wait_steady()


@pytest.fixture(scope="module", autouse=True)
def _steady_for_module() -> None:
    """Nor do the fixtures of a module, which come before those of its first test."""
    for made in _shared:
        made.make_whole()


def make_lab(
    hosts: int = 3, timing: str = SLOW_RESTARTS, settings: dict[str, str] | None = None, sites: str = "", **options: Any
) -> Lab:
    """A lab whose daemons keep up on a busy machine. `timing`: the keys of `[timing]`. `sites`: as for `lab up`. The
    rest is as in `Lab.make`."""
    if sites:
        options["sites"] = parse_sites(sites)
        hosts = sum(site.hosts for site in options["sites"])
    name, names = unique_name(), [f"host-{number + 1}" for number in range(hosts)]
    tables = {host: f"[timing]\n{timing}{(settings or {}).get(host, '')}" for host in names}
    cgroups.set_cpu_weight(name, cgroups.CPU_WEIGHT_PER_HOST * hosts)
    return Lab.make(name, hosts, settings=tables, progress=_log, **options)


def unique_name() -> str:
    return f"t{uuid.uuid4().hex[:6]}"


def _log(line: str) -> None:
    logging.info("%s", line)


def keep_logs(lab: Lab) -> None:
    """With FAIRWAY_TEST_LOGS set, the daemons' logs are copied there before the lab goes."""
    folder = os.environ.get("FAIRWAY_TEST_LOGS")
    if folder:
        for host in lab.hosts():
            with contextlib.suppress(FileNotFoundError):
                shutil.copyfile(lab.paths.log(host, "fairwayd"), Path(folder, f"{lab.name}-{host}.log"))


@pytest.fixture
def site(cluster: Cluster) -> Iterator[Cluster]:
    """The cluster with the site on it, ready; removed afterwards."""
    cluster.settle()
    cluster.deploy(APP.format(replicas=REPLICAS))
    yield cluster
    cluster.make_whole()
    cluster.let_go("site")
    cluster.wait(lambda: not cluster.json("ls"), "the site is gone")
