"""Provides the wheel of this client's own version of Fairway, from which hosts build their package."""

from __future__ import annotations

import base64
import contextlib
import hashlib
import importlib.metadata
import subprocess
import sys
import tempfile
import zipfile
from collections.abc import Iterator
from pathlib import Path

from cli.failure import CommandFailed

# The installed package, or the source tree.
ROOT = Path(__file__).resolve().parents[2]
BUILD_S_MAX = 300
# The metadata files to include. The others describe this machine, and may hold the password of a Git URL.
_METADATA = ("METADATA", "WHEEL", "entry_points.txt", "licenses/LICENSE")


@contextlib.contextmanager
def own_wheel(root: Path = ROOT) -> Iterator[Path]:
    """Yields the wheel's file. Raises CommandFailed."""
    with tempfile.TemporaryDirectory(prefix="fairway-") as folder:
        try:
            if (root / "setup.py").exists():
                wheel = _build(root, Path(folder))
            else:
                wheel = next(root.glob("fairway-*.whl"), None) or _repack(
                    root, Path(folder)
                )  # the light client bundles a wheel
        except (OSError, subprocess.SubprocessError) as error:
            raise CommandFailed("pack this version of Fairway", str(error)) from error
        yield wheel


def version_of(wheel: Path) -> str:
    return wheel.name.split("-")[1]


def _build(source: Path, folder: Path) -> Path:
    code = "import building, pathlib, sys; building.whole_wheel(pathlib.Path(sys.argv[1]))"
    subprocess.run([sys.executable, "-c", code, folder], cwd=source / "packaging", check=True, timeout=BUILD_S_MAX)
    return next(folder.glob("*/*.whl"))


def _repack(package: Path, folder: Path) -> Path:
    """Packs the installed files again. The same installation always gives the same bytes."""
    installed = next(iter(importlib.metadata.distributions(name="fairway", path=[str(package.parent)])), None)
    if installed is None or not installed.files:
        raise FileNotFoundError(f"{package} has no list of its files; install Fairway again with pip or pipx")
    info = f"fairway-{installed.version}.dist-info"
    wheel = folder / f"fairway-{installed.version}-py3-none-any.whl"
    names = [file.as_posix() for file in installed.files if file.parts[0] == package.name and file.suffix != ".pyc"]
    record = []
    with zipfile.ZipFile(wheel, "w") as archive:
        for name in (*sorted(names), *(f"{info}/{file}" for file in _METADATA)):
            data = (package.parent / name).read_bytes()
            archive.writestr(zipfile.ZipInfo(name), data, zipfile.ZIP_DEFLATED)
            digest = base64.urlsafe_b64encode(hashlib.sha256(data).digest()).decode().rstrip("=")
            record.append(f"{name},sha256={digest},{len(data)}\n")
        archive.writestr(zipfile.ZipInfo(f"{info}/RECORD"), "".join([*record, f"{info}/RECORD,,\n"]))
    return wheel
