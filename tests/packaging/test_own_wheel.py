"""An installed client packs its own version, and a host takes that in place of a Debian package."""

from __future__ import annotations

import hashlib
import zipfile
from pathlib import Path

import pytest

from cli.shipping.own_wheel import own_wheel, version_of
from connection.failure import CommandFailed
from daemon.operations.upgrade.package import debian_package
from daemon.operations.upgrade.versions import NotUpgraded, Versions
from proto.formats.packages import BUILD_SCRIPT

INFO = "fairway-1.2.3.dist-info"
FILES = {
    BUILD_SCRIPT: 'echo built >"$2/fairway.deb"\n',
    "fairway/launch.py": "",
    "fairway/__pycache__/launch.pyc": "",
    f"{INFO}/METADATA": "Metadata-Version: 2.1\nName: fairway\nVersion: 1.2.3\n",
    f"{INFO}/WHEEL": "",
    f"{INFO}/entry_points.txt": "",
    f"{INFO}/licenses/LICENSE": "",
    f"{INFO}/direct_url.json": '{"url": "https://anna:secret@git.example.com/fairway"}',
}


def installed(folder: Path, **changed: str) -> Path:
    for name, text in {**FILES, **changed, f"{INFO}/RECORD": "".join(f"{each},,\n" for each in FILES)}.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)
    return folder / "fairway"


def built(wheel: Path, folder: Path, sha256: str = "") -> str:
    versions = Versions(folder / "versions")
    with debian_package(wheel, sha256 or hashlib.sha256(wheel.read_bytes()).hexdigest(), versions) as package:
        return package.read_text()


def test_the_wheel_is_always_the_same_and_says_nothing_of_this_machine(tmp_path: Path) -> None:
    package = installed(tmp_path)
    with own_wheel(package) as first, own_wheel(package) as second, zipfile.ZipFile(first) as archive:
        assert first.read_bytes() == second.read_bytes() and version_of(first) == "1.2.3"
        left_out = {name for name in FILES if name.endswith((".pyc", "direct_url.json"))}
        assert set(archive.namelist()) == FILES.keys() - left_out | {f"{INFO}/RECORD"}


def test_the_light_client_has_the_wheel_inside(tmp_path: Path) -> None:
    with pytest.raises(CommandFailed, match="install Fairway again"), own_wheel(tmp_path):
        pass
    (inside := tmp_path / "fairway-1.2.3-py3-none-any.whl").touch()
    with own_wheel(tmp_path) as wheel:
        assert wheel == inside


def test_a_host_builds_its_package_after_it_has_checked_the_digest(tmp_path: Path) -> None:
    with own_wheel(installed(tmp_path)) as wheel:
        assert built(wheel, tmp_path) == "built\n"
        with pytest.raises(NotUpgraded, match="its SHA-256 is"):
            built(wheel, tmp_path, "0" * 64)
    with (
        own_wheel(installed(tmp_path, **{BUILD_SCRIPT: "echo no PyPI >&2; exit 1"})) as wheel,
        pytest.raises(NotUpgraded, match="cannot be built: no PyPI"),
    ):
        built(wheel, tmp_path)
    assert not (tmp_path / "fairway-build").exists()
