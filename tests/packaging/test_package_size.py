"""Compressing the Debian package, and refusing to release one that hosts would reject."""

from __future__ import annotations

import contextlib
import importlib
import random
import subprocess
import sys
from pathlib import Path
from types import ModuleType

import pytest

from lab.trees import SOURCE

pytestmark = pytest.mark.root  # for dpkg-deb

LIBRARY = random.Random(0).randbytes(1 << 20)
GAP_BYTES = 40 << 20  # more than the window of dpkg-deb


@pytest.fixture
def deb(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> ModuleType:
    """Returns packaging/deb.py, whose package then holds two copies of a library, far apart."""
    root = tmp_path / "root"
    (root / "DEBIAN").mkdir(parents=True)
    (root / "DEBIAN/control").write_text("Package: fairway\nVersion: 1\nArchitecture: all\n")
    for name, content in {"a": LIBRARY, "b": bytes(GAP_BYTES), "c": LIBRARY}.items():
        (root / name).write_bytes(content)
    plain = tmp_path / "fairway_1_all.deb"
    subprocess.run(["dpkg-deb", "-Znone", "--build", root, plain], check=True, capture_output=True)
    monkeypatch.syspath_prepend(SOURCE / "packaging")
    module = importlib.import_module("deb")
    monkeypatch.setattr(module, "build_package", lambda *_: plain)
    (tmp_path / "dist").mkdir()
    return module


def test_distant_copies_are_stored_once_and_dpkg_unpacks_them(deb: ModuleType, tmp_path: Path) -> None:
    package = deb.build(tmp_path, Path(), tmp_path / "dist")
    assert package.stat().st_size < 1.1 * len(LIBRARY)
    subprocess.run(["dpkg-deb", "--extract", package, tmp_path / "unpacked"], check=True)
    assert (tmp_path / "unpacked/a").read_bytes() == (tmp_path / "unpacked/c").read_bytes() == LIBRARY


@pytest.mark.parametrize("script", ["deb", "release"])
def test_a_package_that_released_hosts_would_refuse_fails_the_build(
    deb: ModuleType, script: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    program = importlib.import_module(script)
    monkeypatch.setattr(deb, "OLDER_HOST_PACKAGE_BYTES_MAX", len(LIBRARY))
    monkeypatch.setattr(program, "build_full_wheel", lambda _: Path())
    monkeypatch.setattr("apt_repository.signer", lambda *_, **__: contextlib.nullcontext())
    monkeypatch.setattr(sys, "argv", [script, "--output", str(tmp_path / "dist")])
    with pytest.raises(SystemExit, match="refuse an upgrade of more than 1,048,576"):
        program.main()
    assert not any((tmp_path / "dist").iterdir())
