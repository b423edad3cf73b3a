"""Keeps the disk of a lab's host full."""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
from collections.abc import Iterator

from tests.system.cluster import Cluster

# Takes every block and inode that becomes free.
OUTSIDER = """
import itertools, os, sys, time
os.makedirs("/var/lib/fairway/filler", exist_ok=True)
file = os.open("/var/lib/fairway/filler/blocks", os.O_WRONLY | os.O_CREAT | os.O_APPEND)
names, told = itertools.count(time.time_ns()), False
while True:
    for size in (1 << 20, 1 << 10):
        try:
            while True:
                os.write(file, bytes(size))
        except OSError:
            pass
    try:
        while True:
            os.mknod(f"/var/lib/fairway/filler/{next(names)}")
    except OSError:
        pass
    if not told:
        told = not print("full", flush=True)
    time.sleep(0.005)
"""


@contextlib.contextmanager
def filled_from_outside(cluster: Cluster, host: str) -> Iterator[None]:
    process = cluster.lab.popen(host, ["python3", "-c", OUTSIDER], start_new_session=True, stdout=subprocess.PIPE)
    with process:
        try:
            assert process.stdout is not None and process.stdout.readline() == b"full\n"
            yield
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)  # nsenter and what it runs
