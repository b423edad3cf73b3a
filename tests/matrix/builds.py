"""Real packages of this source tree, as it is and with faults, and of earlier releases; built once for all rows."""

from __future__ import annotations

import atexit
import functools
import hashlib
import os
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from lab.layout import CACHE
from lab.trees import SOURCE
from proto.rules.levels import FEATURE_LEVEL
from tests.system.releases import COMMITS, source_tree

BUILD_SECONDS_MAX = 900
_START = "    interpreter.tune()"
_READY = "            async for _ in signals:"
_LEVEL = ("proto/rules/levels.py", f"\nFEATURE_LEVEL = {FEATURE_LEVEL}", f"\nFEATURE_LEVEL = {FEATURE_LEVEL + 1}")
# Version, and changes as file, text before, text after.
BUILDS = {
    "first": ("90.1", []),
    "second": ("90.2", []),
    "crashing": ("90.3", [("daemon/main.py", _START, f"    os.abort()\n{_START}")]),
    # Only after it has told the cluster of a higher level, which must not rise then.
    "hanging": (
        "90.4",
        [_LEVEL, ("daemon/main.py", _READY, f"{' ' * 12}await trio.sleep(3); os.read(os.pipe()[0], 1)\n{_READY}")],
    ),
    "next-level": ("90.5", [_LEVEL]),
}


@functools.cache
def folder() -> Path:
    """In the source tree, which lab hosts see; removed at exit."""
    made = Path(tempfile.mkdtemp(dir=CACHE, prefix="packages-"))
    atexit.register(shutil.rmtree, made)
    subprocess.run(["openssl", "genpkey", "-algorithm", "ed25519", "-out", made / "key.pem"], check=True, timeout=60)
    return made


@functools.cache
def package(name: str) -> Path:
    """Signed with key.pem."""
    version, changes = BUILDS[name]
    with tempfile.TemporaryDirectory() as work:
        source = Path(work, "source")
        shutil.copytree(
            SOURCE, source, ignore=shutil.ignore_patterns(".*", "tests", "dist", "__pycache__", "node_modules")
        )
        settings = source / "setup.cfg"
        settings.write_text(re.sub(r"(?m)^version = .*", f"version = {version}", settings.read_text()))
        for file, before, after in changes:
            text = (source / file).read_text()
            assert text.count(before) == 1, f"{file} has changed: mend BUILDS"
            (source / file).write_text(text.replace(before, after))
        options = ["--output", folder(), "--sign", folder() / "key.pem"]
        command = [sys.executable, source / "packaging/deb.py", *options]
        return Path(subprocess.check_output(command, text=True, timeout=BUILD_SECONDS_MAX).strip())


@functools.cache
def unchanged_package() -> Path:
    """Runs `./run package`, as a release does."""
    command = [SOURCE / "run", "package", "--output", folder()]
    return Path(subprocess.check_output(command, text=True, timeout=BUILD_SECONDS_MAX).strip())


def released_package(version: str) -> Path:
    """Builds an earlier release with its own scripts, and keeps the package in the cache."""
    cached = CACHE / f"package-{COMMITS[version]}"
    if not any(cached.glob("*.sha256")):  # it is written last
        with tempfile.TemporaryDirectory() as work:
            source = source_tree(COMMITS[version], Path(work))
            (source / ".cache").symlink_to(CACHE)  # for the libraries' wheels
            command = [sys.executable, source / "packaging/deb.py", "--output", cached]
            subprocess.run(command, env=os.environ | {"PYTHONPATH": str(source)}, check=True, timeout=BUILD_SECONDS_MAX)
    return next(cached.glob("*.deb"))


def damaged() -> Path:
    """Before its digest was taken, so that only hosts find out."""
    data = bytearray(package("second").read_bytes())
    data[len(data) // 2] ^= 1
    path = folder() / "damaged.deb"
    path.write_bytes(data)
    Path(f"{path}.sha256").write_text(hashlib.sha256(data).hexdigest())
    return path
