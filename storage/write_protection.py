"""Makes a folder read-only for the host's programs, while the tasks that have mounted it go on writing.

`mv` to another disk copies a folder and then deletes it. A task would write on to the deleted files, and acknowledge
what nobody can read again. A read-only mount of the folder on itself lets the copy succeed and the deletion fail.
All functions block, and raise OSError.
"""

from __future__ import annotations

import contextlib
import ctypes
import os
import struct
from pathlib import Path

from storage import mount_table

# These system calls have the same numbers on every architecture.
_OPEN_TREE = 428
_MOVE_MOUNT = 429
_MOUNT_SETATTR = 442
# <linux/mount.h>
_AT_FDCWD = -100
_AT_EMPTY_PATH = 0x1000
_AT_RECURSIVE = 0x8000
_OPEN_TREE_CLONE = 1
_MOVE_MOUNT_F_EMPTY_PATH = 0x4
_MOVE_MOUNT_T_SYMLINKS = 0x10
_MNT_DETACH = 2
# struct mount_attr with MOUNT_ATTR_RDONLY and MS_PRIVATE: unmounting the clone must not unmount what is in the folder.
_READ_ONLY = struct.pack("4Q", 1, 0, 1 << 18, 0)
_libc = ctypes.CDLL(None, use_errno=True)


def protect(folder: Path) -> int:
    """Returns the id of the new mount."""
    tree = _call(_OPEN_TREE, _AT_FDCWD, bytes(folder), _OPEN_TREE_CLONE | _AT_RECURSIVE | os.O_CLOEXEC)
    try:
        _call(_MOUNT_SETATTR, tree, b"", _AT_EMPTY_PATH | _AT_RECURSIVE, _READ_ONLY, len(_READ_ONLY))
        _call(_MOVE_MOUNT, tree, b"", _AT_FDCWD, bytes(folder), _MOVE_MOUNT_F_EMPTY_PATH | _MOVE_MOUNT_T_SYMLINKS)
        return mount_table.mount_id(Path(f"/proc/self/fd/{tree}"))
    finally:
        os.close(tree)


def lift(mount_id: int, inode: int) -> bool:
    """Ends the protection of the folder with that inode, wherever it is now. Returns False while a mount covers it."""
    if (mount := mount_table.mounts().get(mount_id)) is None or not mount.read_only:
        return True  # somebody has unmounted it
    with contextlib.suppress(FileNotFoundError, NotADirectoryError):
        if mount_table.mount_id(mount.point) == mount_id:
            if mount.point.stat().st_ino == inode:  # otherwise the id has gone to another mount
                _checked(_libc.umount2(bytes(mount.point), _MNT_DETACH))
            return True
    return False


def _call(number: int, *arguments: int | bytes) -> int:
    values = (ctypes.c_long(value) if isinstance(value, int) else value for value in (number, *arguments))
    return _checked(_libc.syscall(*values))


def _checked(result: int) -> int:
    if result < 0:
        raise OSError(code := ctypes.get_errno(), os.strerror(code))
    return result
