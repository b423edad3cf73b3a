"""Debian's Prometheus, unpacked and not installed, so that no service of it runs."""

from __future__ import annotations

import subprocess
from pathlib import Path

from lab.debian_packages import unpack_packages


def program(name: str) -> str:
    return str(unpack_packages("prometheus", ["prometheus"], with_libraries=False) / "usr/bin" / name)


def promtool(*arguments: str | Path, text: str = "") -> str:
    done = subprocess.run([program("promtool"), *arguments], input=text, capture_output=True, text=True, timeout=60)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout
