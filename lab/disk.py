"""Simulates a test host's disk, which loses unsynced writes in a power cut, by mounting FOLDER.img on FOLDER."""

from __future__ import annotations

import fcntl
import os
import struct
import subprocess
import time
from pathlib import Path

from lab.layout import LabError

XFS_BYTES_MIN = 300 << 20  # smaller disks are ext4
RELEASE_SECONDS_MAX = 10.0
COMMAND_SECONDS_MAX = 60.0
# From ioctl_xfs_goingdown(2); ext4 has the same.
_SHUTDOWN = 0x8004587D
_COMMIT_JOURNAL = 1
_DROP_JOURNAL = 2


def make(folder: Path, size_bytes: int) -> None:
    """Formats the disk and mounts it. Its file takes only the space that is written."""
    folder.parent.mkdir(parents=True, exist_ok=True)
    with _image(folder).open("wb") as file:
        file.truncate(size_bytes)
    _run(*(("mkfs.xfs", "-q") if size_bytes >= XFS_BYTES_MIN else ("mkfs.ext4", "-q", "-m0")), _image(folder))
    _mount(folder)


def stop(folder: Path, commit_journal: bool) -> None:
    """Stops all writes to the disk, if there is one.

    With `commit_journal`, new names and renames survive without their files' content, as in a crash a few seconds after
    a write. Otherwise they are lost too.
    """
    if _image(folder).exists() and os.path.ismount(folder):
        shut_down(folder, commit_journal)


def shut_down(mount_point: Path, commit_journal: bool) -> None:
    """Stops all writes to any xfs or ext4 file system; see `stop`."""
    descriptor = os.open(mount_point, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        fcntl.ioctl(descriptor, _SHUTDOWN, struct.pack("I", _COMMIT_JOURNAL if commit_journal else _DROP_JOURNAL))
    finally:
        os.close(descriptor)


def restart(folder: Path) -> None:
    """Remounts the disk after `stop`."""
    if _image(folder).exists():
        unmount(folder)
        deadline = time.monotonic() + RELEASE_SECONDS_MAX
        # A program that still has a file open keeps the stopped file system alive. It can no longer write to the image.
        while _run("losetup", "--associated", _image(folder)) and time.monotonic() < deadline:
            time.sleep(0.02)
        _mount(folder)


def flush(folder: Path) -> None:
    """Syncs changes that were made from outside while the host was off."""
    if _image(folder).exists():
        _run("sync", "--file-system", folder)


def unmount(folder: Path) -> None:
    if _image(folder).exists() and folder in folder.parent.iterdir():  # stat fails on a stopped file system
        subprocess.run(["umount", "--lazy", folder], check=False, capture_output=True, timeout=COMMAND_SECONDS_MAX)
        folder.rmdir()  # which also unmounts it in the namespaces of hosts that have started since


def _image(folder: Path) -> Path:
    return folder.with_name(f"{folder.name}.img")


def _mount(folder: Path) -> None:
    folder.mkdir()
    device = _run("losetup", "--find", "--show", _image(folder))  # `mount -o loop` would reuse a stopped device
    try:
        options = "nouuid" if _image(folder).stat().st_size >= XFS_BYTES_MIN else "defaults"
        _run("mount", "-o", options, device, folder)
    finally:
        _run("losetup", "--detach", device)  # takes effect with the unmount


def _run(*argv: str | Path) -> str:
    try:
        result = subprocess.run(argv, check=False, capture_output=True, text=True, timeout=COMMAND_SECONDS_MAX)
    except FileNotFoundError:
        raise LabError(f"disks of lab hosts need {argv[0]}: sudo apt-get install xfsprogs e2fsprogs mount") from None
    if result.returncode:
        raise LabError(f"`{' '.join(map(str, argv))}` failed: {result.stderr.strip()}")
    return result.stdout.strip()
