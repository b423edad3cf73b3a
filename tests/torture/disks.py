"""Fills a host's disk, which is small and its own, so that nothing else is harmed."""

from __future__ import annotations

import contextlib
from pathlib import Path

DISK_BYTES = 192 << 20
BALLAST = "ballast"
CHUNK_BYTES = 1 << 20


def fill(disk: Path) -> None:
    """Leaves no free byte."""
    with contextlib.suppress(OSError), (disk / BALLAST).open("wb", buffering=0) as file:
        for chunk in (CHUNK_BYTES, 4096, 1):
            with contextlib.suppress(OSError):
                while True:
                    file.write(bytes(chunk))


def free(disk: Path) -> None:
    """Takes away what `fill` wrote."""
    (disk / BALLAST).unlink(missing_ok=True)
