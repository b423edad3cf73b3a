"""The Debian package builds, and the program in it starts."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import pytest

from daemon.operations.upgrade.package import BUILD_IN_PACKAGE
from lab.trees import SOURCE
from proto.rules.levels import FEATURE_LEVEL

pytestmark = [pytest.mark.root, pytest.mark.release(seconds=120)]


def test_it_builds_and_starts(tmp_path: Path) -> None:
    build = [sys.executable, SOURCE / "packaging/deb.py", "--output", tmp_path]
    package = subprocess.check_output(build, text=True, timeout=900).strip()
    subprocess.run(["dpkg-deb", "--extract", package, root := tmp_path / "root"], check=True, timeout=300)
    folder = root / BUILD_IN_PACKAGE
    assert json.loads((folder / "build.json").read_text())["feature_level"] == FEATURE_LEVEL
    start = [folder / "bin/python", "-IB", folder / "bin/fairwayd", "--check"]
    subprocess.run([*start, "--config", root / "usr/lib/fairway/fairwayd.toml"], check=True, timeout=120)
