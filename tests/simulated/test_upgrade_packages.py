"""The size limits of the package that `fairway upgrade` takes to the hosts."""

from __future__ import annotations

import hashlib
import os
import sys
from pathlib import Path

from proto.formats.packages import DEB_MAGIC, OLDER_HOST_PACKAGE_BYTES_MAX, PACKAGE_BYTES_MAX
from proto.maintenance_pb2 import Maintenance
from tests.simulated.builds import run_older_build
from tests.simulated.world.cluster import Cluster


def sha256(path: Path) -> str:
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()


def package(folder: Path, size_bytes: int) -> Path:
    path = folder / "fairway.deb"
    path.write_bytes(DEB_MAGIC)
    os.truncate(path, size_bytes)
    return path


def test_a_host_takes_a_package_that_is_too_large_for_a_deploy(single: Cluster) -> None:
    path = package(single.folder, OLDER_HOST_PACKAGE_BYTES_MAX + 1)
    installed = []

    def install(file: str, _digest: str) -> int:
        installed.append(sha256(Path(file)))
        return 0

    commands = single["host-1"].kernel.shell.commands
    commands[str(Path(sys.executable).with_name("fairway-upgrade-host"))] = install
    single.fairway("upgrade", str(path), "--sha256", sha256(path), "--detach")
    single.wait(lambda: installed, "the host installs the package")
    assert installed == [sha256(path)]


def test_a_package_that_an_older_host_would_reject_starts_no_run(cluster: Cluster) -> None:
    run_older_build(cluster, cluster["host-2"])
    path = package(cluster.folder, OLDER_HOST_PACKAGE_BYTES_MAX + 1)
    command = ("upgrade", str(path), "--sha256", sha256(path))
    refused = cluster.fairway(*command, ok=False)
    assert refused.returncode == 1 and "the version on host-2 takes at most 100M" in refused.stderr
    assert not cluster.store.table(Maintenance)
    cluster.fairway(*command, "--hosts", "host-3", "--dry-run")

    path = package(cluster.folder, OLDER_HOST_PACKAGE_BYTES_MAX)
    cluster.fairway("upgrade", str(path), "--sha256", sha256(path), "--dry-run")


def test_a_package_above_the_limit_is_refused(single: Cluster) -> None:
    path = package(single.folder, PACKAGE_BYTES_MAX + 1)
    refused = single.fairway("upgrade", str(path), "--sha256", "0" * 64, ok=False)
    assert refused.returncode == 1 and "the maximum for a package is 1" in refused.stderr
