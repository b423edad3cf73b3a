"""A containerd on a small disk."""

from __future__ import annotations

import contextlib
import os
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

from tests.runtime.conftest import Containerd, end_leftovers, remove_mounts

DISK_BYTES = 24 << 20


@contextlib.contextmanager
def small_containerd(disk_bytes: int) -> Iterator[Containerd]:
    """A containerd of its own whose state is on a small ext4 in a file."""
    with tempfile.TemporaryDirectory(prefix="fwfull-") as name:
        folder = Path(name)
        disk = folder / "disk"
        with disk.open("wb") as file:
            file.truncate(disk_bytes)
        subprocess.run(["mkfs.ext4", "-q", "-m", "0", disk], check=True, env={**os.environ, "PATH": "/usr/sbin:/sbin"})
        (folder / "root").mkdir()
        subprocess.run(["mount", "-o", "loop", disk, folder / "root"], check=True)
        server = Containerd(folder)
        try:
            server.start()
            yield server
        finally:
            server.kill()
            end_leftovers(folder)
            remove_mounts(folder)
