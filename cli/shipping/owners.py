"""Finds the owner that a volume's files keep if their container starts as root.

Otherwise they would be root's, and a program that goes on as the deploying user, as with PUID, could not write to them.
"""

from __future__ import annotations

import stat
from collections.abc import Iterable, Sequence
from pathlib import Path

from cli.shipping.packing import own_users
from cli.shipping.scanning import PackEntry
from connection import system
from proto.objects_pb2 import ContainerSpec
from proto.shipped_pb2 import FolderOwner, ShippedFiles


def owner_of(entries: Iterable[PackEntry]) -> FolderOwner | None:
    """Returns the deploying user as the files' owner, unless that is root. Other users' files keep theirs anyway."""
    users = own_users() - {0}
    info = next((entry.info for entry in entries if entry.info.st_uid in users), None)
    return None if info is None else FolderOwner(uid=info.st_uid, gid=info.st_gid)


def owner_of_empty(path: Path) -> FolderOwner | None:
    """Returns the owner of a path whose content is not sent, and its mode if it is a folder that all may write to."""
    try:
        info = path.stat()
    except OSError:
        return None
    mode = system.file_mode(info.st_mode)
    is_open = stat.S_ISDIR(info.st_mode) and bool(mode & stat.S_IWOTH)
    return FolderOwner(uid=info.st_uid, gid=info.st_gid, mode=mode * is_open) if info.st_uid or is_open else None


def owner_for(
    containers: Iterable[ContainerSpec], deployed: Sequence[ShippedFiles], local: FolderOwner | None
) -> FolderOwner | None:
    """Returns the owner to send. It only matters for a new volume, so another deployer must not change the mount."""
    if deployed:
        return deployed[0].owner if deployed[0].HasField("owner") else None
    return local if all(map(_root_overrides_modes, containers)) else None


def _root_overrides_modes(container: ContainerSpec) -> bool:
    """Returns whether the container's root may write to the files of another user."""
    added, dropped = (
        {name.strip().upper().removeprefix("CAP_") for name in names}
        for names in (container.cap_add, container.cap_drop)
    )
    return container.privileged or "DAC_OVERRIDE" in added or not dropped & {"ALL", "DAC_OVERRIDE"}
