"""Provides the wheel of this client's own version of Fairway, from which hosts build their package."""

from __future__ import annotations

import base64
import contextlib
import hashlib
import importlib.metadata
import os
import subprocess
import sys
import tempfile
import zipfile
from collections.abc import Iterator, Sequence
from pathlib import Path

from connection.failure import CommandFailed
from proto.formats.builds import is_newer, version_numbers

# The installed package, or the source tree.
ROOT = Path(__file__).resolve().parents[2]
BUILD_S_MAX = 300
ZIP_EPOCH_UNIX_S = 315_532_800  # 1980, the earliest time that a ZIP file can hold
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
                # The client-only distribution bundles the full wheel.
                wheel = next(root.glob("fairway-*.whl"), None) or _repack(root, Path(folder))
        except (OSError, subprocess.SubprocessError) as error:
            raise CommandFailed("pack this version of Fairway", str(error)) from error
        yield wheel


def version_of(wheel: Path) -> str:
    return wheel.name.split("-")[1]


def require_current(operation: str, own_version: str, cluster_versions: Sequence[str]) -> None:
    """Raises CommandFailed if a new host would get an older version than any host of its cluster has."""
    oldest = min(filter(version_numbers, cluster_versions), key=version_numbers, default="")
    if is_newer(oldest, own_version):
        reason = f"the cluster has Fairway {oldest}, and this client has only {own_version}"
        raise CommandFailed(operation, f"{reason}; upgrade the client, or give --from")


def _build(source: Path, folder: Path) -> Path:
    """Builds the wheel reproducibly, because a repeated upgrade recognises its earlier attempt by the digest."""
    code = "import building, pathlib, sys; building.build_full_wheel(pathlib.Path(sys.argv[1]))"
    environment = os.environ | {"SOURCE_DATE_EPOCH": str(ZIP_EPOCH_UNIX_S)}
    command = [sys.executable, "-c", code, str(folder)]
    subprocess.run(command, cwd=source / "packaging", env=environment, check=True, timeout=BUILD_S_MAX)
    return next(folder.glob("*/*.whl"))


def _repack(package: Path, folder: Path) -> Path:
    """Packs the installed files again. The same installation always gives the same bytes."""
    distribution = next(iter(importlib.metadata.distributions(name="fairway", path=[str(package.parent)])), None)
    if distribution is None or not distribution.files:
        raise FileNotFoundError(f"{package} has no list of its files; install Fairway again with pip or pipx")
    info = f"fairway-{distribution.version}.dist-info"
    wheel = folder / f"fairway-{distribution.version}-py3-none-any.whl"
    names = [file.as_posix() for file in distribution.files if file.parts[0] == package.name and file.suffix != ".pyc"]
    record = []
    with zipfile.ZipFile(wheel, "w") as archive:
        for name in (*sorted(names), *(f"{info}/{file}" for file in _METADATA)):
            data = (package.parent / name).read_bytes()
            archive.writestr(zipfile.ZipInfo(name), data, zipfile.ZIP_DEFLATED)
            digest = base64.urlsafe_b64encode(hashlib.sha256(data).digest()).decode().rstrip("=")
            record.append(f"{name},sha256={digest},{len(data)}\n")
        archive.writestr(zipfile.ZipInfo(f"{info}/RECORD"), "".join([*record, f"{info}/RECORD,,\n"]))
    return wheel
