"""Verifies that a new container's bind mounts are the files that were checked.

runc mounts by path, and anybody who can write to a parent folder could swap in a symlink between the check and the
mount. The result is therefore compared before the user's program starts.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterable, Sequence
from pathlib import Path

from runtime.errors import CannotStart
from runtime.in_root import open_in_root
from runtime.model import BindMount, TmpfsMount

_OCTAL = re.compile(rb"\\([0-7]{3})")


def verify(process_id: int, mounts: Iterable[BindMount | TmpfsMount]) -> None:
    """Raises CannotStart if a mount does not match its `identity`, the device and inode that were checked.

    Blocks briefly.
    """
    binds = [mount for mount in mounts if isinstance(mount, BindMount) and mount.identity is not None]
    if not binds:
        return
    root = os.open(f"/proc/{process_id}/root", os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        for mount in binds:
            if _identity_in(root, mount.target) != mount.identity and not _is_covered(process_id, mount, binds):
                raise CannotStart(
                    f"bind mount of {mount.source}: something else was put in its place while the container was made; "
                    "nothing of it was started"
                )
    finally:
        os.close(root)


def _identity_in(root: int, path: str) -> tuple[int, int] | None:
    try:
        file = open_in_root(root, path, os.O_PATH)
    except OSError:
        return None
    try:
        info = os.fstat(file)
    finally:
        os.close(file)
    return info.st_dev, info.st_ino


def _is_covered(process_id: int, mount: BindMount, binds: Sequence[BindMount]) -> bool:
    """Returns whether the right file is mounted but hidden by a later mount, as with /run/x and /var/run/x."""
    try:
        file = os.open(mount.source, os.O_PATH | os.O_NOFOLLOW | os.O_CLOEXEC)
    except OSError:
        return False
    try:
        info = os.fstat(file)
        path = Path(f"/proc/self/fd/{file}").readlink()
        fdinfo = Path(f"/proc/self/fdinfo/{file}").read_text().split()
    finally:
        os.close(file)
    if (info.st_dev, info.st_ino) != mount.identity:
        return False
    device, mount_root, mount_point = _mounts("self")[fdinfo[fdinfo.index("mnt_id:") + 1]]
    source = device, mount_root / path.relative_to(mount_point)
    count = sum(entry[:2] == source for entry in _mounts(str(process_id)).values())
    return count >= sum(other.identity == mount.identity for other in binds)


def _mounts(process: str) -> dict[str, tuple[str, Path, Path]]:
    """Maps mount ids to the device, path within the file system and mount point (proc_pid_mountinfo(5))."""

    def path(field: bytes) -> Path:
        return Path(os.fsdecode(_OCTAL.sub(lambda match: bytes([int(match[1], 8)]), field)))

    lines = (line.split(b" ") for line in Path(f"/proc/{process}/mountinfo").read_bytes().split(b"\n") if line)
    return {fields[0].decode(): (fields[2].decode(), path(fields[3]), path(fields[4])) for fields in lines}
