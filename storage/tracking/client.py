"""Starts and calls the tracker, the process that records a disk image's changed blocks. Blocking.

A request and its answer are one line of JSON each. A tracker outlives an upgrade, so they must stay compatible.
"""

from __future__ import annotations

import contextlib
import json
import os
import socket
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from proto.process.child_program import python_command
from storage.errors import NoTracker, StorageFailure

ANSWER_S_MAX = 600.0  # the tracker may have to sync the file system
READY = "ready"

Call = Callable[..., Any]  # takes the name of a method of tracker.Session, and its arguments by name


@contextlib.contextmanager
def socket_path(image: Path, mount_point: Path) -> Iterator[Path]:
    """Yields a path for the tracker's socket that is short enough to bind.

    It is named after the image's device and inode, because another image may take over the same file name.
    """
    status = image.stat()
    folder = os.open(mount_point.parent, os.O_PATH)
    try:
        yield Path(f"/proc/self/fd/{folder}/.tracker-{status.st_dev}-{status.st_ino}")
    finally:
        os.close(folder)


@contextlib.contextmanager
def starting(image: Path, mount_point: Path, device: str) -> Iterator[None]:
    """Starts a tracker. Once the `with` block has ended, the tracker exits as soon as the device is not mounted."""
    program = python_command("fairway-tracker", "storage.tracking.tracker", str(image), str(mount_point), device)
    command = ["setsid", "--fork", *program]
    pipe = subprocess.PIPE
    with subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=subprocess.DEVNULL, text=True, cwd="/") as process:
        assert process.stdout is not None
        if (answer := process.stdout.readline().strip()) != READY:
            raise NoTracker(
                f"its changes cannot be tracked ({answer or 'the tracker has ended'}); "
                "if this host's kernel has no event tracing, deploy it without `copies`, and move or convert it"
            )
        yield


@contextlib.contextmanager
def connected(image: Path, mount_point: Path) -> Iterator[Call]:
    """Yields a function that calls the image's tracker. Raises NoTracker if it is not running."""
    with socket.socket(socket.AF_UNIX) as connection, connection.makefile("rb") as answers:

        def call(method: str, **arguments: object) -> Any:
            line = b""
            with contextlib.suppress(ConnectionError):
                connection.sendall(json.dumps([method, arguments]).encode() + b"\n")
                line = answers.readline()
            if not line.endswith(b"\n"):
                raise NoTracker("its tracker has ended")
            result, problem = json.loads(line)
            if problem:
                raise StorageFailure(problem)
            return result

        try:
            with socket_path(image, mount_point) as path:
                connection.connect(str(path))
        except (FileNotFoundError, ConnectionRefusedError):
            raise NoTracker("its tracker has ended") from None
        connection.settimeout(ANSWER_S_MAX)
        yield call
