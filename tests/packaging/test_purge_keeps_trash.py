"""A purge leaves volumes and the trash on the disk. The scripts run with their paths moved to a temporary folder."""

from __future__ import annotations

import re
import shutil
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest

from storage.volumes import LocalVolume, describe_folder

PACKAGING = Path(__file__).parents[2] / "packaging"
COMMANDS = {"postrm": "sh debian/postrm purge", "install.sh": "bash install.sh --uninstall --purge"}
STATE = "var/lib/fairway"
OWN_FILES = ("etc/fairway/fairwayd.toml", "var/log/fairway/fairwayd.log", f"{STATE}/identity/key", f"{STATE}/.hidden")
# The scripts find no other programs, so they cannot reach this machine's containerd or systemd.
PROGRAMS = ("sh", "bash", "cut", "dirname", "find", "grep", "mktemp", "readlink")
STAND_INS = {
    "id": "echo 0",
    "deb-systemd-helper": "",
    "rm": f"""for each; do case $each in -* | "$TMPDIR"/*) ;; *) echo "$each is outside" >&2; exit 1 ;; esac; done
        exec {shutil.which("rm")} "$@" """,
}


@pytest.fixture
def root(tmp_path: Path) -> Path:
    for name in OWN_FILES:
        (path := tmp_path / "root" / name).parent.mkdir(parents=True, exist_ok=True)
        path.touch()
    return tmp_path / "root"


@pytest.fixture(params=COMMANDS)
def purge(request: pytest.FixtureRequest, root: Path, tmp_path: Path) -> Callable[[], str]:
    """Returns a function that runs the script, and returns what it has printed."""
    shell, name, *arguments = COMMANDS[request.param].split()
    moved = re.sub(r"/(etc|opt|run|usr|var)/", lambda found: f"{root}{found[0]}", (PACKAGING / name).read_text())
    (script := tmp_path / "script").write_text(moved)
    (programs := tmp_path / "bin").mkdir()
    for each in PROGRAMS:
        (programs / each).symlink_to(shutil.which(each))
    for each, text in STAND_INS.items():
        (programs / each).write_text(f"#!/bin/sh\n{text}\n")
        (programs / each).chmod(0o755)

    def run() -> str:
        environment = {"PATH": str(programs), "TMPDIR": str(root)}
        done = subprocess.run([shell, script, *arguments], env=environment, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stderr
        return done.stdout + done.stderr

    return run


def files(*folders: Path) -> set[Path]:
    return {each for folder in folders for each in folder.rglob("*") if each.is_file()}


def test_pools_with_data_stay_and_are_named(root: Path, purge: Callable[[], str]) -> None:
    folders = [root / STATE / each for each in ("volumes/a", "pools/fast disk/b", "old/.aside-c-1")]
    for folder in folders:
        (folder / "data").mkdir(parents=True)
        (folder / "data/rows").write_text("the only copy")
        describe_folder(folder, LocalVolume(folder.name, "shop", "data"))
    kept = files(*folders)
    said = purge()
    assert files(root) == kept
    assert sorted(re.findall(r"are kept in (.*)\. Delete", said)) == sorted(str(each.parent) for each in folders)


def test_nothing_stays_on_a_host_without_volumes(root: Path, purge: Callable[[], str]) -> None:
    (root / STATE / "volumes").mkdir()
    assert "kept" not in purge()
    assert not [*root.rglob("*fairway*")]
