"""A wheel, its Debian package and an installation name the same build, and a host builds or installs it only once."""

from __future__ import annotations

import argparse
import hashlib
import json
import shutil
import subprocess
import sys
import zipfile
from pathlib import Path

import pytest

from cli.shipping.own_wheel import ROOT, own_wheel, require_current
from connection.failure import CommandFailed
from daemon.node.host import own_build
from daemon.operations.upgrade import service
from daemon.operations.upgrade.package import debian_package
from daemon.operations.upgrade.versions import NotUpgraded, Versions
from daemon.upgrade import main as upgrade_host
from proto.formats.builds import BuildId, digest_of_record, identify, is_newer
from proto.formats.packages import BUILD_IN_PACKAGE, BUILD_SCRIPT, DEB_MAGIC, WHEEL_MAGIC

RECORD = "fairway/a.py,sha256=AA,1\nfairway/b.py,sha256=BB,1\nfairway-1.2.3.dist-info/RECORD,,\n"
BUILD = BuildId("1.2.3", digest_of_record(RECORD))


def wheel_in(folder: Path) -> Path:
    with zipfile.ZipFile(path := folder / "renamed.whl", "w") as archive:
        archive.writestr("fairway-1.2.3.dist-info/RECORD", RECORD)
    return path


def sha256(path: Path) -> str:
    return hashlib.sha256(path.read_bytes()).hexdigest()


def test_what_pip_adds_to_an_installation_does_not_change_its_build(tmp_path: Path) -> None:
    added = "../../../bin/fairway,sha256=CC,1\r\nfairway/__pycache__/a.pyc,,\r\n"
    installed = added + "\r\n".join(reversed(RECORD.splitlines()))
    assert identify(wheel_in(tmp_path)) == BuildId("1.2.3", digest_of_record(installed))
    assert digest_of_record(RECORD.replace("BB", "DD")) not in ("", BUILD.digest)
    assert not digest_of_record("__editable__.fairway.pth,sha256=AA,1\n")


@pytest.mark.skipif(not shutil.which("dpkg-deb"), reason="needs dpkg-deb")
@pytest.mark.parametrize(("compression", "found"), [("none", BUILD), ("xz", BUILD), ("zstd", BuildId("1.2.4"))])
def test_a_debian_package_names_its_build(tmp_path: Path, compression: str, found: BuildId) -> None:
    facts = {"architecture": "all", "size_kib": 1, "minor_first": 11, "minor_beyond": 15}
    control = (ROOT / "packaging/debian/control").read_text().format(version="1.2.3", build=BUILD.digest, **facts)
    (tmp_path / "root/DEBIAN").mkdir(parents=True, mode=0o755)
    (tmp_path / "root/DEBIAN/control").write_text(control)
    package = tmp_path / "fairway_1.2.4_all.deb"
    subprocess.run(["dpkg-deb", f"-Z{compression}", "--build", tmp_path / "root", package], check=True, timeout=60)
    assert identify(package) == found


@pytest.mark.parametrize("content", [DEB_MAGIC, DEB_MAGIC + b"9" * 200, WHEEL_MAGIC + b"cut off"], ids=range(3))
def test_a_damaged_package_has_no_build(tmp_path: Path, content: bytes) -> None:
    (path := tmp_path / "fairway.deb").write_bytes(content)
    assert identify(path) == BuildId()


@pytest.mark.parametrize(
    ("version", "other", "newer"),
    [("0.10.0", "0.9.3", True), ("0.9.3", "0.9.3", False), ("0.9.3", "", False), ("unknown", "0.9.3", False)],
)
def test_the_order_of_versions(version: str, other: str, newer: bool) -> None:
    assert is_newer(version, other) == newer


def test_a_new_host_gets_no_older_version_than_all_others_have() -> None:
    require_current("add", "0.19.0", [])
    require_current("add", "0.19.0", ["0.19.0", "0.20.0"])
    require_current("add", "0.20.0", ["0.19.0"])
    with pytest.raises(CommandFailed, match=r"the cluster has Fairway 0\.19\.1, .*upgrade the client"):
        require_current("add", "0.19.0", ["0.19.10", "", "0.19.1"])


@pytest.mark.release(seconds=30)
def test_a_source_tree_always_gives_the_same_wheel() -> None:
    with own_wheel() as first, own_wheel() as second:
        assert sha256(first) == sha256(second) and identify(first).digest


def test_a_host_whose_package_is_behind_reports_no_build(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(own_build, "own_build", lambda: BUILD)
    assert own_build.installed_digest(tmp_path, tmp_path) == BUILD.digest
    (about := tmp_path / BUILD_IN_PACKAGE / "build.json").parent.mkdir(parents=True)
    about.write_text(json.dumps({"name": Path(sys.prefix).name}))
    assert own_build.installed_digest(tmp_path, tmp_path) == BUILD.digest
    about.write_text(json.dumps({"name": "0.13.1-0123"}))
    assert not own_build.installed_digest(tmp_path, tmp_path)
    (tmp_path / own_build.FETCHED_PACKAGE).touch()  # an upgrade is about to tell dpkg
    assert own_build.installed_digest(tmp_path, tmp_path) == BUILD.digest


@pytest.fixture
def versions(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Versions:
    """Returns the builds of a host without systemd, which runs 1.2.3 and has kept 1.2.2."""
    folder = tmp_path / "fairway-versions"
    for name in ("1.2.2-aa", "1.2.3-bb"):
        (folder / name).mkdir(parents=True)
    (folder / "current").symlink_to(folder / "1.2.3-bb")
    monkeypatch.setattr(service, "last_started", lambda: service.Process(0, "", folder / "1.2.3-bb", []))
    monkeypatch.setattr(upgrade_host, "booted_with_systemd", lambda: False)
    return Versions(folder)


@pytest.mark.parametrize(
    ("dpkg_version", "current"), [("1.2.1", "1.2.3-bb"), ("1.2.2", "1.2.3-bb"), ("1.2.3", "1.2.2-aa")]
)
def test_apt_goes_back_only_if_it_knows_that_this_is_a_downgrade(
    tmp_path: Path, versions: Versions, dpkg_version: str, current: str
) -> None:
    (tmp_path / "build.json").write_text(json.dumps({"name": "1.2.2-aa", "feature_level": 1}))
    options = argparse.Namespace(package=tmp_path, unpacked=True, no_restart=True, dpkg_version=dpkg_version)
    assert current in upgrade_host.upgrade(versions, options)
    assert versions.current() == versions.folder / current


@pytest.mark.skipif(not shutil.which("dpkg"), reason="needs dpkg")
def test_a_wheel_that_was_built_before_is_not_built_again(tmp_path: Path, versions: Versions) -> None:
    # Only the start of the script, since the rest installs packages on the machine that runs it.
    start, marker, _ = (ROOT / "packaging/on_host.sh").read_text().partition("/usr/bin/python3")
    assert marker
    with zipfile.ZipFile(wheel := tmp_path / "fairway.whl", "w") as archive:
        archive.writestr(BUILD_SCRIPT, f'{start}echo again >"$folder/fairway.deb"')
    (kept := versions.folder / f"built-{sha256(wheel)}.deb").write_text("once\n")
    with debian_package(wheel, sha256(wheel), versions) as package:
        assert package.read_text() == "once\n"
    other = kept.rename(versions.folder / "built-0123.deb")
    with debian_package(wheel, sha256(wheel), versions) as package:
        assert package.read_text() == "again\n" and not other.exists()


def test_a_host_that_has_the_build_only_clears_away_what_an_interrupted_upgrade_left(
    tmp_path: Path, versions: Versions, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sys, "prefix", str(versions.folder / "1.2.3-bb"))
    monkeypatch.setattr(upgrade_host, "own_build", lambda: BUILD)
    for left in (versions.folder / ".half-unpacked/usr", versions.work_folder):
        left.mkdir(parents=True)
    (versions.folder / "built-0123.deb").touch()
    wheel = wheel_in(tmp_path)
    options = argparse.Namespace(package=wheel, unpacked=False, no_restart=False, sha256=sha256(wheel))
    assert upgrade_host.upgrade(versions, options) == "this host already has Fairway 1.2.3-bb"
    assert sorted(path.name for path in versions.folder.iterdir()) == ["1.2.2-aa", "1.2.3-bb", "current", "lock"]
    assert not versions.work_folder.exists()
    options.sha256 = "0" * 64
    with pytest.raises(NotUpgraded, match="is damaged"):
        upgrade_host.upgrade(versions, options)
