"""Says what the command line and the hosts both need to know about the paths in a project folder's volume. Pure.

Paths are relative to the volume, and the empty path is its top.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Container, Iterator

from proto.shipped_pb2 import FolderLayout

FACTS = "facts.pb"  # the ProjectFacts in a layer, beside the files
FOLDER_FILES_MAX = 250_000  # in a folder that is imported, and in a volume's record
BYTECODE_FOLDER = b"__pycache__"  # PEP 3147
BYTECODE_HEAD_BYTES = 8
# PEP 552: a version, and flags which say that Python checks the file against its source.
_CHECKED_BYTECODE = re.compile(rb"..\r\n[\x00\x03]\x00\x00\x00", re.DOTALL)


def parents_of(path: bytes) -> Iterator[bytes]:
    """Yields the folders above a path, from the nearest to the top."""
    while path:
        path = path.rpartition(b"/")[0]
        yield path


def is_within(path: bytes, folders: Container[bytes]) -> bool:
    """Returns whether the path is one of the folders, or lies below one."""
    return path in folders or any(parent in folders for parent in parents_of(path))


def mounted_folder_of(path: bytes, folders: Container[bytes]) -> bytes:
    """Returns the deepest of the mounted folders that is or contains the path, or else the top."""
    return next((folder for folder in (path, *parents_of(path)) if folder in folders), b"")


def leads_into(path: bytes, folders: Collection[bytes]) -> bool:
    """Returns whether the path is one of the folders, or lies below or above one."""
    return is_within(path, folders) or any(path in parents_of(folder) for folder in folders)


def is_relative(path: bytes) -> bool:
    """Returns whether the path stays within its folder."""
    return not path or (b"\0" not in path and not {b"", b".", b".."} & {*path.split(b"/")})


def is_in_bytecode_folder(path: bytes) -> bool:
    return BYTECODE_FOLDER in path.split(b"/")[-2:]


def is_checked_bytecode(head: bytes) -> bool:
    """Returns whether a file in BYTECODE_FOLDER with these first bytes is only a cache of its source."""
    return _CHECKED_BYTECODE.match(head) is not None


def joined_layout(before: FolderLayout, now: FolderLayout) -> FolderLayout:
    """Returns the layout of a volume over its deploys: a deploy of some services does not know the others' mounts."""
    return FolderLayout(
        folders=sorted({*before.folders, *now.folders}),
        mount_points=sorted({*before.mount_points, *now.mount_points}),
        hidden=now.hidden,
        only_folders=now.only_folders,
    )
