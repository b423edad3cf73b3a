"""Restricts bind mounts to the prefixes that operators allow, and a few harmless paths."""

from __future__ import annotations

import contextlib
import errno
import os
import shlex
import stat
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from proto.process.umask import usual_umask
from storage.errors import NotAllowed, NotFound

CONFIGURATION_KEY = "storage.allowed_bind_mounts"
# These paths are commonly mounted and world-readable, so they are always allowed read-only.
HARMLESS = (
    "/etc/localtime",
    "/etc/timezone",
    "/usr/share/zoneinfo",
    "/lib/modules",
    "/etc/ssl/certs",
    "/usr/share/ca-certificates",
    "/usr/local/share/ca-certificates",
    "/etc/pki/ca-trust/extracted",
    "/etc/pki/tls/certs",
)
DOCKER_SOCKETS = ("/var/run/docker.sock", "/run/docker.sock")
FOLDER_MODE = 0o755  # for missing source folders, as in Docker


@dataclass(frozen=True)
class CheckedSource:
    """Identifies the file or folder that was at a path when it was checked. Only that one may be mounted."""

    path: Path
    device: int  # st_dev
    inode: int  # st_ino
    read_only: bool = False  # it may not be mounted for writing


def is_docker_socket(source: str) -> bool:
    """Returns whether this is Docker's socket, which is skipped if missing or forbidden: most apps run without it."""
    return os.path.normpath(source) in DOCKER_SOCKETS


def is_harmless(source: str) -> bool:
    """Returns whether every task may mount this path read-only."""
    path = Path(os.path.normpath(source))
    return any(_is_below(path, Path(prefix)) for prefix in HARMLESS)


def allowed_source(
    source: str, allowed: Sequence[Path], read_only: Sequence[Path] = (), create: bool = False
) -> CheckedSource:
    """Checks a bind mount's source, and returns the resolved path to mount.

    Paths below the `read_only` prefixes may only be read. With `create`, a missing source is created as a folder.

    Symlinks in both the source and the prefixes are resolved first, so none can escape a prefix. A symlink added later
    changes the device and inode, which the caller compares when it mounts.

    Raises NotAllowed, or NotFound for a missing path below a prefix. It never reveals what exists elsewhere.
    """
    resolved = Path(os.path.realpath(source))
    writable_prefixes = [Path(os.path.realpath(prefix)) for prefix in allowed]
    prefixes = [*writable_prefixes, *(Path(os.path.realpath(prefix)) for prefix in read_only)]
    allowed_text = ", ".join(str(prefix) for prefix in allowed) or "nothing"
    refusal = NotAllowed(
        f"bind mount of {source}: this host allows {allowed_text}; to allow it: "
        f"`fairway allow mount {shlex.quote(source)}`, or {CONFIGURATION_KEY} in the host's fairwayd.toml"
    )
    if not any(_is_below(resolved, prefix) for prefix in prefixes):
        raise refusal
    try:
        file = os.open(resolved, os.O_PATH | os.O_NOFOLLOW | os.O_CLOEXEC)
    except (FileNotFoundError, NotADirectoryError):
        if not create or resolved.suffix == ".sock":  # a folder there would block the real socket
            raise NotFound(
                f"bind mount of {source}: there is no such path on this host; create it there first"
            ) from None
        file = _make_folder(source, resolved)
    try:
        # Check the path that was really opened: a parent may have become a symlink meanwhile.
        opened_path = Path(f"/proc/self/fd/{file}").readlink()
        if not any(_is_below(opened_path, prefix) for prefix in prefixes):
            raise refusal
        info = os.fstat(file)
    finally:
        os.close(file)
    writable = any(_is_below(opened_path, prefix) for prefix in writable_prefixes)
    return CheckedSource(resolved, info.st_dev, info.st_ino, not writable)


@usual_umask()
def _make_folder(source: str, resolved: Path) -> int:
    """Creates a folder and its parents, and returns its descriptor. Raises NotFound.

    It follows no symlinks: `resolved` had none, so a new one would lead to an unchecked path.
    """
    folder = os.open("/", os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        for part in resolved.parts[1:]:
            with contextlib.suppress(FileExistsError):
                os.mkdir(part, FOLDER_MODE, dir_fd=folder)
            child = os.open(part, os.O_PATH | os.O_NOFOLLOW | os.O_CLOEXEC, dir_fd=folder)
            os.close(folder)
            folder = child
            if not stat.S_ISDIR(os.fstat(folder).st_mode):
                raise OSError(errno.ENOTDIR, f"{part} is no folder")
    except OSError as error:
        os.close(folder)
        raise NotFound(f"bind mount of {source}: the folder cannot be made on this host: {error}") from None
    return folder


def _is_below(path: Path, prefix: Path) -> bool:
    return path == prefix or prefix in path.parents
