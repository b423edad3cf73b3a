"""Creates ID-mapped mounts, which show files with other owners (mount_setattr(2), MOUNT_ATTR_IDMAP)."""

from __future__ import annotations

import ctypes
import os
from pathlib import Path

from runtime.oci import mount_trees as trees

_SYS_MOUNT_SETATTR = 442
_MOUNT_ATTR_IDMAP = 0x0010_0000


class _MountAttributes(ctypes.Structure):
    _fields_ = (
        ("attr_set", ctypes.c_uint64),
        ("attr_clr", ctypes.c_uint64),
        ("propagation", ctypes.c_uint64),
        ("userns_fd", ctypes.c_uint64),
    )


def mount_mapped(source: Path, target: Path, user_namespace: int) -> None:
    """Bind-mounts `source` recursively on the existing `target`, with its owners mapped.

    Owner n appears as the host ID of n in `user_namespace`, a descriptor. Raises OSError, also if the file system does
    not support this.
    """
    tree = trees.clone(source, recursive=True)
    try:
        _map(tree, source, user_namespace)
        trees.attach(tree, target)
    finally:
        os.close(tree)


def probe(folder: Path, user_namespace: int) -> None:
    """Raises OSError if the folder's file system lacks ID-mapped mounts. Writes and mounts nothing."""
    tree = trees.clone(folder, recursive=False)
    try:
        _map(tree, folder, user_namespace)
    finally:
        os.close(tree)


def _map(tree: int, source: Path, user_namespace: int) -> None:
    attributes = _MountAttributes(attr_set=_MOUNT_ATTR_IDMAP, userns_fd=user_namespace)
    trees.check_result(
        trees.libc.syscall(
            ctypes.c_long(_SYS_MOUNT_SETATTR),
            ctypes.c_int(tree),
            b"",
            ctypes.c_uint(trees.AT_EMPTY_PATH | trees.AT_RECURSIVE),
            ctypes.byref(attributes),
            ctypes.c_size_t(ctypes.sizeof(attributes)),
        ),
        source,
    )
