"""Provides what all package builds share: the source tree, wheels, programs and progress output."""

from __future__ import annotations

import configparser
import hashlib
import shutil
import subprocess
import sys
import time
from pathlib import Path

SOURCE = Path(__file__).resolve().parent.parent
PACKAGING = SOURCE / "packaging"
COMMAND_SECONDS_MAX = 900
PIP = (sys.executable, "-m", "pip", "--quiet", "--quiet")
_BEGAN_S = time.monotonic()


def report_step(step: str) -> None:
    sys.stderr.write(f"{time.monotonic() - _BEGAN_S:4.0f} s  {step}\n")


def settings() -> configparser.ConfigParser:
    """Returns the contents of setup.cfg."""
    parser = configparser.ConfigParser()
    parser.read(SOURCE / "setup.cfg")
    return parser


def wheel_of(project: Path, folder: Path) -> Path:
    """Builds a project into `folder`, which has no other wheel."""
    run(*PIP, "wheel", "--no-deps", "--no-build-isolation", "-w", folder, project)
    return next(folder.glob("*.whl"))


def build_full_wheel(work: Path) -> Path:
    """Builds the full wheel from a copy of the source, because setuptools writes into the tree that it builds."""
    report_step("building the wheel of Fairway")
    hidden = (".git", ".mypy_cache", ".[!dgm]*")  # keeps .dockerignore, .gitattributes, .gitignore and .meta.yml
    ignore = shutil.ignore_patterns(*hidden, "tests", "build", "dist", "*.egg-info", "__pycache__", "node_modules")
    shutil.copytree(SOURCE, work / "source", ignore=ignore)
    return wheel_of(work / "source", work / "wheel")


def digest(path: Path, algorithm: str = "sha256") -> str:
    with path.open("rb") as file:
        return hashlib.file_digest(file, algorithm).hexdigest()


def run(*command: str | Path) -> str:
    return subprocess.run(command, stdout=subprocess.PIPE, text=True, timeout=COMMAND_SECONDS_MAX, check=True).stdout
