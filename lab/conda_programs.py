"""Provides programs that Debian does not package, from PATH or conda-forge, without installing them."""

from __future__ import annotations

import fcntl
import shutil
import subprocess
from pathlib import Path

from lab.layout import CACHE, LabError

_DOWNLOAD_TIMEOUT_SECONDS = 300


def program(name: str, package: str = "") -> Path:
    """Returns the program from PATH, or else from its conda-forge package. Raises LabError."""
    return Path(installed) if (installed := shutil.which(name)) else fetch_program(name, package)


def fetch_program(name: str, package: str = "") -> Path:
    """Returns the program from `package` (by default `name`), downloaded to CACHE. Raises LabError."""
    package = package or name
    folder = CACHE / "conda" / package
    complete = folder / ".complete"
    if not complete.exists():
        folder.parent.mkdir(parents=True, exist_ok=True)
        # One lock for all packages: two runs of micromamba would both write its index of the channel.
        with (folder.parent / ".lock").open("w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            if not complete.exists():
                _fetch(package, folder)
                complete.touch()
    return folder / "bin" / name


def _fetch(name: str, folder: Path) -> None:
    if not shutil.which("micromamba"):
        raise LabError(f"put {name} on PATH, or install micromamba, which fetches it from conda-forge")
    shutil.rmtree(folder, ignore_errors=True)
    command = ["micromamba", "create", "-qy", "-p", str(folder), "--override-channels", "-c", "conda-forge", name]
    try:
        result = subprocess.run(command, capture_output=True, text=True, timeout=_DOWNLOAD_TIMEOUT_SECONDS, check=False)
    except subprocess.TimeoutExpired:
        raise LabError(f"fetching {name} took longer than {_DOWNLOAD_TIMEOUT_SECONDS} s") from None
    if result.returncode:
        raise LabError(f"micromamba cannot fetch {name}: {result.stderr.strip()[-800:]}")
