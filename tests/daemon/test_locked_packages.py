"""What install.sh puts on hosts is what setup.cfg asks for, and nothing comes without a hash."""

from __future__ import annotations

import re
from importlib import metadata
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name
from packaging.version import Version

from lab.trees import filter_lock_file
from tests.packaging.requirements import macos, required_on

ROOT = Path(__file__).parents[2]


def locked(name: str, minor: int = 11) -> dict[str, list[str]]:
    """Returns the versions of each package for Python 3.`minor`, and asserts that each has hashes."""
    found: dict[str, list[str]] = {}
    text = re.sub(r"^#.*\n", "", filter_lock_file((ROOT / "packaging" / name).read_text(), minor), flags=re.MULTILINE)
    for entry in text.replace("\\\n", " ").splitlines():
        package, version = re.match(r"([a-zA-Z0-9._-]+)==([^ ;]+)", entry).groups()  # type: ignore[union-attr]
        assert re.search(r"--hash=sha256:[0-9a-f]{64}", entry), entry
        found.setdefault(canonicalize_name(package), []).append(version)
    return found


@pytest.mark.parametrize("minor", range(11, 16))
def test_the_lock_has_what_setup_cfg_asks_for(minor: int) -> None:
    versions = locked("requirements.lock", minor)
    for name, wanted in required_on(sys_platform="linux", python_version=f"3.{minor}").items():
        assert all(wanted.specifier.contains(version) for version in versions[name]), wanted
    assert "setuptools" in locked("build.lock")


def test_the_lock_has_what_the_web_server_needs() -> None:
    """pip takes nothing that the lock lacks."""
    needed = map(Requirement, metadata.requires("hypercorn") or ())
    names = {canonicalize_name(each.name) for each in needed if each.marker is None}
    assert "wsproto" in names and names <= locked("requirements.lock").keys()


@pytest.mark.parametrize(
    ("library", "label"), [("grpcio", "GRPC_GENERATED_VERSION = '"), ("protobuf", "Protobuf Python Version: ")]
)
def test_the_oldest_allowed_library_loads_the_stubs(library: str, label: str) -> None:
    stubs = "".join(path.read_text() for path in ROOT.glob("proto/**/*_pb2*.py"))
    needed = max(map(Version, re.findall(rf"{label}([\d.]+)", stubs)))
    (oldest,) = (bound.version for bound in required_on()[library].specifier if bound.operator == ">=")
    assert Version(oldest) >= needed


def test_re2_is_required_only_where_it_has_wheels() -> None:
    assert [version for version in range(11, 16) if "google-re2" in required_on(**macos(version, "arm64"))] == [15]
    assert "google-re2" in required_on(sys_platform="linux", platform_release="6.1.0-13-amd64")
