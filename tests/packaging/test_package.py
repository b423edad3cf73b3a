"""The Debian package builds, `fairway upgrade` accepts it for older hosts, and the program in it starts."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import pytest

from lab.trees import SOURCE
from proto.formats.builds import BuildId, digest_of_record, identify
from proto.formats.packages import BUILD_IN_PACKAGE
from proto.rules.levels import FEATURE_LEVEL
from tests.simulated.builds import run_older_build
from tests.simulated.world.cluster import simulated_cluster

pytestmark = [pytest.mark.root, pytest.mark.release(seconds=120)]


def test_it_builds_and_starts(tmp_path: Path) -> None:
    build = [sys.executable, SOURCE / "packaging/deb.py", "--output", tmp_path]
    package = subprocess.check_output(build, text=True, timeout=900).strip()
    with simulated_cluster(0, tmp_path, hosts=1) as cluster:
        run_older_build(cluster, cluster["host-1"])
        cluster.fairway("upgrade", package, "--dry-run")
    subprocess.run(["dpkg-deb", "--extract", package, root := tmp_path / "root"], check=True, timeout=300)
    folder = root / BUILD_IN_PACKAGE
    assert json.loads((folder / "build.json").read_text())["feature_level"] == FEATURE_LEVEL
    (info,) = folder.glob("lib/shared/fairway-*.dist-info")
    installed = BuildId(info.stem.partition("-")[2], digest_of_record((info / "RECORD").read_text()))
    assert installed.digest and identify(Path(package)) == installed
    start = [folder / "bin/python", "-IB", folder / "bin/fairwayd", "--check"]
    subprocess.run([*start, "--config", root / "usr/lib/fairway/fairwayd.toml"], check=True, timeout=120)
