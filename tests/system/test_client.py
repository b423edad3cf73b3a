"""The client's wheel: it resolves for other systems, is small, and works alone against a lab."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.packaging.requirements import macos, required_on
from tests.system.cluster import ROOT, Cluster

pytestmark = [pytest.mark.lab, pytest.mark.release]

INSTALLED_BYTES_MAX = 80_000_000
APP = """name: light
services:
  web:
    image: static-web:1
    volumes: [./site:/site:ro]
    stop_grace_period: 0s
"""


def output_of(*command: str | Path) -> str:
    done = subprocess.run(command, capture_output=True, text=True, timeout=600)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@pytest.fixture(scope="module")
def wheel(tmp_path_factory: pytest.TempPathFactory) -> str:
    folder = tmp_path_factory.mktemp("client")
    return output_of(sys.executable, ROOT / "packaging/client.py", "--output", folder).strip()


@pytest.mark.parametrize("system", ["macosx_11_0_x86_64", "macosx_11_0_arm64", "win_amd64", "musllinux_1_2_x86_64"])
def test_it_resolves_without_a_compiler(wheel: str, system: str, tmp_path: Path) -> None:
    # pip reads markers for the system that it runs on.
    wanted = wheel if "linux" in system else f"{wheel}[re2]"
    options = ["--only-binary=:all:", f"--platform={system}", "--python-version=3.12", "-d", tmp_path]
    output_of(sys.executable, "-m", "pip", "download", *options, wanted)
    assert any(tmp_path.glob("grpcio-*"))


@pytest.mark.parametrize(("version", "machine"), [(14, "arm64"), (14, "x86_64"), (15, "arm64")])
def test_pip_chooses_only_wheels_on_a_mac(version: int, machine: str, tmp_path: Path) -> None:
    """Without --only-binary, as pipx runs it, pip prefers the newest source archive to an older wheel."""
    options = ["--no-deps", f"--platform=macosx_{version}_0_{machine}", "--python-version=3.13", "-d", tmp_path]
    required = required_on(**macos(version, machine))
    output_of(sys.executable, "-m", "pip", "download", *options, *map(str, required.values()))
    assert [path.suffix for path in tmp_path.iterdir()] == [".whl"] * len(required)


def test_installed_alone_it_is_small_and_deploys(wheel: str, cluster: Cluster, tmp_path: Path) -> None:
    output_of("/usr/bin/python3", "-m", "venv", "--without-pip", tmp_path / "venv")
    output_of(sys.executable, "-m", "pip", "--python", tmp_path / "venv/bin/python", "install", wheel)
    size_bytes = int(output_of("du", "-s", "-B1", tmp_path / "venv").split()[0])
    sys.stdout.write(f"installed: {size_bytes / 1e6:.1f} MB\n")
    assert size_bytes < INSTALLED_BYTES_MAX

    def fairway(*arguments: str, **options: object) -> subprocess.CompletedProcess[str]:
        command = [str(tmp_path / "venv/bin/fairway"), *arguments]
        environment = {"PATH": os.environ["PATH"], "HOME": str(tmp_path / "home")}
        return cluster.lab.run_in("client", command, env=environment, cwd=project, **options)

    (project := tmp_path / "project").joinpath("site").mkdir(parents=True)
    (project / "site/index.html").write_text("hello")
    (project / "compose.yaml").write_text(APP)
    fairway("context", "import", "-", input=cluster.fairway("context", "create", "light", "--export").stdout)
    try:
        fairway("deploy")
        assert fairway("exec", "light/web", "--", "cat", "/site/index.html").stdout == "hello"
        assert "web.1" in fairway("ps").stdout
    finally:
        cluster.remove("light")
    assert fairway("version").stdout == cluster.fairway("version").stdout
    assert "only the client" in fairway("demo", check=False).stderr
