"""Checks that this machine can run a lab (a test cluster in namespaces) before anything is created."""

from __future__ import annotations

import os
import shlex
import shutil
import sys
from collections.abc import Mapping
from pathlib import Path

from lab.layout import LabError
from proto.process.folders import nearest_existing

# Programs and the Debian packages that have them.
LAB_PROGRAMS = {
    "containerd": "containerd",
    "runc": "runc",
    "nft": "nftables",
    "ip": "iproute2",
    "nsenter": "util-linux",
    "unshare": "util-linux",
}
DEMO_PROGRAMS = {**LAB_PROGRAMS, "busybox": "busybox-static"}  # the demo builds its images from BusyBox
_ROOT_FOLDERS = ("/usr/local/sbin", "/usr/sbin", "/sbin")  # `su` leaves them out of PATH


def check_machine(programs: Mapping[str, str] = LAB_PROGRAMS) -> None:
    """Raises LabError that lists every missing requirement and the command that fixes it."""
    path_folders = os.environ.get("PATH", os.defpath).split(os.pathsep)
    os.environ["PATH"] = os.pathsep.join(dict.fromkeys([*path_folders, *_ROOT_FOLDERS]))
    problems = []
    missing = [name for name in programs if shutil.which(name) is None]
    if missing:
        packages = dict.fromkeys(programs[name] for name in missing)
        problems.append(
            f"this machine has no {', '.join(missing)}; install what is missing: "
            f"sudo apt-get install {' '.join(packages)}"
        )
    if os.geteuid() != 0:
        problems.append(f"labs make namespaces, which needs root: {shlex.join(['sudo', *sys.argv])}")
    if problems:
        raise LabError("\n".join(problems))


def claim_state_folder(folder: Path, *, is_default: bool) -> None:
    """Prepares a lab's state folder, emptying one that an earlier lab left behind, as after a reboot.

    Raises LabError if the folder has other files.
    """
    marker = folder / ".fairway-lab"
    try:
        if is_default or marker.exists():
            shutil.rmtree(folder, ignore_errors=True)
        elif folder.exists() and any(folder.iterdir()):
            raise LabError(f"{folder} is not empty, and a lab deletes its state folder: choose a new or empty one")
        folder.mkdir(parents=True, exist_ok=True)
        marker.touch()
    except OSError as error:
        raise LabError(f"{folder} cannot be the lab's state folder: {error.strerror}") from None


def check_state_folder(folder: Path) -> None:
    """Rejects a folder on overlayfs, on which containerd cannot stack its own overlays."""
    existing = nearest_existing(folder)
    deepest_mount = ("", "")
    for line in Path("/proc/self/mounts").read_text().splitlines():
        _, target, kind = line.split()[:3]
        prefix = target.rstrip("/") + "/"
        if f"{existing.resolve()}/".startswith(prefix) and len(target) >= len(deepest_mount[0]):
            deepest_mount = (target, kind)
    if deepest_mount[1] == "overlay":
        raise LabError(
            f"{folder} is on overlayfs, on which containers cannot be unpacked: "
            "name a folder on another file system with --state-folder (a tmpfs will do)"
        )
