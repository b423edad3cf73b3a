"""Removes what a test run leaves behind, however it ends.

Each run has a temporary folder, which is TMPDIR for it and all its processes. That tells what belongs to the run:
processes with this TMPDIR, and labs, mounts and loop devices whose files are in the folder. Namespaces end with
those. A run holds a lock on its folder, so the next run can tell the folders of killed runs from those in use.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
import re
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

from lab import cgroups, record
from lab.cluster import Lab
from lab.layout import LabError

PREFIX = "fwtests-"  # short, because the path of a Unix socket has at most 107 bytes
STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
REMOVAL_SECONDS_MAX = 120.0
_STARTED = "started"  # a file, made once the folder is locked


@contextlib.contextmanager
def run_folder() -> Iterator[Path]:
    """Removes what killed runs have left, then makes this run's folder and sets TMPDIR."""
    for started in Path(tempfile.gettempdir()).glob(f"{PREFIX}*/{_STARTED}"):
        with contextlib.suppress(BlockingIOError, FileNotFoundError):
            if started.parent.lstat().st_uid == os.geteuid():
                with _locked(started.parent):
                    _remove(started.parent.resolve())
    folder = Path(tempfile.mkdtemp(prefix=PREFIX)).resolve()
    folder.chmod(0o755)  # tests start processes as other users
    with _locked(folder):
        (folder / _STARTED).touch()
        os.environ["TMPDIR"] = tempfile.tempdir = str(folder)
        try:
            yield folder
        finally:
            for number in STOP_SIGNALS:
                signal.signal(number, signal.SIG_IGN)
            _remove(folder)


@contextlib.contextmanager
def _locked(folder: Path) -> Iterator[None]:
    """Raises BlockingIOError if another process has the lock."""
    descriptor = os.open(folder, os.O_RDONLY | os.O_DIRECTORY)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        yield
    finally:
        os.close(descriptor)


def _remove(folder: Path) -> None:
    """If something cannot be removed, the folder stays and the next run tries again."""
    try:
        _end_processes_and_labs(folder)
        left = [group for name in _containerd_folders(folder) for group in cgroups.remove(f"/{name}")]
        for device in loop_devices(folder):  # a mounted one goes with its last mount
            _run("losetup", "--detach", device)
        for target in reversed(mounts(folder)):
            _run("umount", "--lazy", "--no-canonicalize", target)
        if left := left + mounts(folder):
            raise LabError(f"{', '.join(left)} would not go")
        if not _run("rm", "-rf", folder):
            _run("chmod", "-R", "u+rwX", folder)
            if not _run("rm", "-rf", folder):
                raise LabError("some of its files would not go")
    except (LabError, OSError, subprocess.TimeoutExpired) as error:
        sys.stderr.write(f"cannot clean up the test run in {folder}: {error}\n")


def _end_processes_and_labs(folder: Path) -> None:
    deadline = time.monotonic() + REMOVAL_SECONDS_MAX
    while True:
        found = processes(folder)
        for process_id in found:
            with contextlib.suppress(ProcessLookupError):
                os.kill(process_id, signal.SIGKILL)
        for lab in labs(folder):  # thaws file systems, which killed processes may be waiting for
            with contextlib.suppress(LabError):  # its state folder may be a mount point
                lab.down()
        if not found:
            return
        if time.monotonic() > deadline:
            raise LabError(f"processes {found} do not end")
        time.sleep(0.02)


def processes(folder: Path) -> list[int]:
    setting = re.compile(rb"(^|\0)TMPDIR=" + re.escape(bytes(folder)) + rb"[/\0]")
    found = []
    for entry in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):  # it has ended, or is another user's
            if setting.search((entry / "environ").read_bytes()):
                found.append(int(entry.name))
    return found


def labs(folder: Path) -> list[Lab]:
    found = []
    with contextlib.suppress(FileNotFoundError):  # the last lab of the machine has just gone
        for name in record.names():
            with contextlib.suppress(LabError, TypeError):  # gone meanwhile, or made by another version
                known, paths = record.load(name)
                if paths.state.is_relative_to(folder):
                    found.append(Lab(known, paths))
    return found


def mounts(folder: Path) -> list[str]:
    """Mount points at and below the folder, in the order in which they were mounted."""
    targets = (line.split()[4] for line in os.fsdecode(Path("/proc/self/mountinfo").read_bytes()).splitlines())
    unescaped = (re.sub(r"\\([0-7]{3})", lambda code: chr(int(code[1], 8)), target) for target in targets)
    return [target for target in unescaped if Path(target).is_relative_to(folder)]


def loop_devices(folder: Path) -> list[str]:
    found = []
    for device in Path("/sys/block").glob("loop*"):
        with contextlib.suppress(OSError):  # not in use
            # Once the mount namespace that attached it is gone, the path starts at its file system's root.
            if f"/{folder.name}/" in (device / "loop/backing_file").read_text():
                found.append(f"/dev/{device.name}")
    return found


def _containerd_folders(folder: Path) -> Iterator[str]:
    """A test's containerd has a temporary folder `fw*-*`, and its containers a control group of the same name."""
    for inner in folder.glob("fw*-????????"):
        yield inner.name
        yield from _containerd_folders(inner)  # of a test that runs pytest


def _run(*command: str | Path) -> bool:
    return not subprocess.run(command, check=False, capture_output=True, timeout=REMOVAL_SECONDS_MAX).returncode
