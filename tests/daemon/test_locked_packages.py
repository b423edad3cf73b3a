"""What install.sh puts on hosts is what setup.cfg asks for, and nothing comes without a hash."""

from __future__ import annotations

import configparser
import re
from importlib import metadata
from pathlib import Path

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

ROOT = Path(__file__).parents[2]


def locked(name: str) -> dict[str, list[str]]:
    """Package -> its versions (by Python's there may be several); each has hashes."""
    found: dict[str, list[str]] = {}
    text = re.sub(r"^#.*\n", "", (ROOT / "packaging" / name).read_text(), flags=re.MULTILINE)
    for entry in text.replace("\\\n", " ").splitlines():
        package, version = re.match(r"([a-zA-Z0-9._-]+)==([^ ;]+)", entry).groups()  # type: ignore[union-attr]
        assert re.search(r"--hash=sha256:[0-9a-f]{64}", entry), entry
        found.setdefault(canonicalize_name(package), []).append(version)
    return found


def test_the_lock_has_what_setup_cfg_asks_for() -> None:
    settings = configparser.ConfigParser()
    settings.read(ROOT / "setup.cfg")
    versions = locked("requirements.lock")
    lines = [line.strip() for line in settings["options"]["install_requires"].splitlines()]
    for line in lines:
        if line and not line.startswith("#"):
            wanted = Requirement(line)
            if wanted.marker is not None and not wanted.marker.evaluate({"sys_platform": "linux"}):
                continue
            assert all(wanted.specifier.contains(each) for each in versions[canonicalize_name(wanted.name)]), line
    assert "setuptools" in locked("build.lock")


def test_the_lock_has_what_the_web_server_needs() -> None:
    """pip takes nothing that the lock lacks."""
    needed = map(Requirement, metadata.requires("hypercorn") or ())
    names = {canonicalize_name(each.name) for each in needed if each.marker is None}
    assert "wsproto" in names and names <= locked("requirements.lock").keys()
