"""Checks every path that is mounted or read from a volume, or from the uploaded files of a Compose project.

Their content comes from archives, other hosts and storage servers. A link where the folder should be would give a task
any path of the host.
"""

from __future__ import annotations

import os
import stat
from pathlib import Path

from storage.beneath import opened_folder
from storage.bind_mounts import CheckedSource
from storage.errors import InvalidMount, NotFound

_KINDS = {stat.S_IFDIR: "a folder", stat.S_IFREG: "a regular file", stat.S_IFLNK: "a symbolic link"}


def checked_source(trusted: Path, *names: str, file: bool = False) -> CheckedSource:
    """Checks that `names` leads from the host's `trusted` folder to a folder or, with `file`, a regular file. Blocking.

    No link is followed below `trusted`. The runtime later compares the device and inode with the container's mount.
    Raises NotFound, InvalidMount, OSError.
    """
    path = trusted
    trusted_fd = None
    try:
        trusted_fd = os.open(trusted, os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
        for count, name in enumerate(names):
            path /= name
            with opened_folder(trusted_fd, [*map(os.fsencode, names[:count])]) as folder:
                info = os.stat(name, dir_fd=folder, follow_symlinks=False)
            expected_kind = stat.S_IFREG if file and count == len(names) - 1 else stat.S_IFDIR
            if (kind := stat.S_IFMT(info.st_mode)) != expected_kind:
                raise InvalidMount(
                    f"{path} must be {_KINDS[expected_kind]}, but is {_KINDS.get(kind, 'a special file')}"
                )
    except FileNotFoundError:
        raise NotFound(f"{path} is missing") from None
    finally:
        if trusted_fd is not None:
            os.close(trusted_fd)
    return CheckedSource(path, info.st_dev, info.st_ino)


def checked_folder(path: Path) -> CheckedSource:
    """Calls `checked_source` for a folder whose parent is trusted or already checked."""
    return checked_source(path.parent, path.name)
