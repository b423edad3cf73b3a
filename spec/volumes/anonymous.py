"""Names anonymous volumes and finds their mount points in a task."""

from __future__ import annotations

import hashlib
import posixpath
import re
from collections.abc import Iterable

from proto.objects_pb2 import Mount
from proto.storage_pb2 import Anonymous

_TARGET_CHARACTERS_MAX = 60


def normal_target(target: str) -> str:
    return posixpath.normpath("/" + target.lstrip("/"))


def is_within(path: str, target: str) -> bool:
    """Returns whether the path is the mount point or lies below it."""
    return f"{path}/".startswith(f"{target.rstrip('/')}/")


def nearest_target(path: str, targets: Iterable[str]) -> str:
    """Returns the innermost mount point that covers the path; empty if there is none."""
    return max((target for target in targets if is_within(path, target)), key=len, default="")


LAYER_TARGET = "/"  # marks a volume that holds the files that a task left in its writable layer


def target_key(target: str) -> str:
    """Returns the digest of a mount point, with which the id of a new anonymous volume ends."""
    return hashlib.sha256(target.encode()).hexdigest()[:12]


def anonymous_targets(mounts: Iterable[Mount], image_volumes: Iterable[str]) -> list[str]:
    """Returns the mount points of a task's anonymous volumes, including image volumes that no mount covers."""
    is_anonymous = dict.fromkeys(map(normal_target, image_volumes), True)
    for mount in mounts:
        is_anonymous[normal_target(mount.target)] = mount.kind == Mount.KIND_VOLUME and not mount.source
    return sorted(target for target in is_anonymous if is_anonymous[target])


def writable_files(mounts: Iterable[Mount]) -> dict[str, Mount]:
    """Returns, by mount point, the single files from the Compose project's folder that a task may write to.

    Such files are uploaded ("shipped") at deploy, and each task gets its own copy. A copy that the task changes after
    its start becomes an anonymous volume.
    """
    files = (
        mount for mount in mounts if mount.kind == Mount.KIND_SHIPPED and mount.shipped.file and not mount.read_only
    )
    return {normal_target(mount.target): mount for mount in files}


def anonymous_name(owner: Anonymous) -> str:
    """Returns a name such as `db.1@var-lib-db`, which no Compose file can give a volume."""
    target_text = re.sub(r"[^A-Za-z0-9_]+", "-", owner.target)[-_TARGET_CHARACTERS_MAX:].strip("-")
    target_text = "container" if owner.target == LAYER_TARGET else target_text
    return f"{owner.service}.{owner.slot}@{target_text or owner.key}"
