"""Tests that test_cleanup.py runs in a pytest of their own."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import tempfile
from pathlib import Path

import pytest

from lab.cluster import Lab
from runtime.runtime import Runtime
from tests.lab.lab_fixtures import unique_name
from tests.net.held_namespaces import HeldNamespaces
from tests.runtime.conftest import Containerd, drive, load_busybox, request_for, settings_for, shims


@pytest.mark.lab
def test_hold_resources(tmp_path: Path) -> None:
    """Makes one of everything, lists it in the file $REPORT, and waits for a signal. Removes nothing."""
    lab = Lab.make(unique_name(), 1, disk_bytes=1 << 30)
    namespaces = HeldNamespaces()
    holder = int(namespaces.new().parts[2])
    containerd = Containerd(Path(tempfile.mkdtemp(prefix="fwrt-")))
    containerd.start()
    request = request_for(load_busybox(containerd), "sleep", "1000")

    async def start(runtime: Runtime) -> int:
        await runtime.create(request)
        return await runtime.start(request.id)

    container = drive(settings_for(containerd, tmp_path), start)
    image, mounted = tmp_path / "image", tmp_path / "a mount"
    image.write_bytes(bytes(1 << 20))
    mounted.mkdir()
    subprocess.run(["losetup", "--find", image], check=True)
    subprocess.run(["mount", "-t", "tmpfs", "none", mounted], check=True)
    processes = [holder, container, containerd.process.pid, *shims(containerd.folder)]
    report = {
        "worker": os.getpid(),
        "processes": [*processes, *lab.process_ids("host-1").values()],
        "folder": tempfile.gettempdir(),
        "lab": lab.name,
        "groups": [f"fairway-lab-{lab.name}", containerd.folder.name],
    }
    (tmp_path / "report").write_text(json.dumps(report))
    (tmp_path / "report").rename(os.environ["REPORT"])
    while True:
        signal.pause()


def test_nothing() -> None:
    assert Path(tempfile.gettempdir()).is_dir()
