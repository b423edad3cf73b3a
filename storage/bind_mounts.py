"""Which paths of the host a task may mount: those below prefixes that operators allow, and a few that harm nobody."""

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
# What everybody mounts and every user of the host may read: always allowed, and never mounted for writing.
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
FOLDER_MODE = 0o755  # of those that are made where a mount asks for them, as Docker does


@dataclass(frozen=True)
class CheckedSource:
    """A path, and which file or folder stood there when it was checked: what is mounted must be that one."""

    path: Path
    device: int  # st_dev
    inode: int  # st_ino
    read_only: bool = False  # it may not be mounted for writing


def is_docker_socket(source: str) -> bool:
    """Mounted where it is and operators allow it, and else left out: most of what asks for it runs without, too."""
    return os.path.normpath(source) in DOCKER_SOCKETS


def is_harmless(source: str) -> bool:
    """Whether tasks may always read it."""
    path = Path(os.path.normpath(source))
    return any(_below(path, Path(prefix)) for prefix in HARMLESS)


def allowed_source(
    source: str, allowed: Sequence[Path], read_only: Sequence[Path] = (), create: bool = False
) -> CheckedSource:
    """The path with every link resolved, to be mounted as it is returned. `read_only`: prefixes below which nothing may
    be mounted for writing. `create`: where nothing is there, a folder is made.

    Links are followed before the comparison, on both sides, so none leads out of a prefix; a link that
    somebody puts there later shows in device and inode, which whoever mounts it compares. Raises
    NotAllowed, or NotFound where the path does not exist (but only below a prefix: what exists elsewhere
    is not told).
    """
    resolved = Path(os.path.realpath(source))
    for_writing = [Path(os.path.realpath(prefix)) for prefix in allowed]
    prefixes = [*for_writing, *(Path(os.path.realpath(prefix)) for prefix in read_only)]
    shown = ", ".join(str(prefix) for prefix in allowed) or "nothing"
    refusal = NotAllowed(
        f"bind mount of {source}: this host allows {shown}; to allow it: `fairway allow mount {shlex.quote(source)}`, "
        f"or {CONFIGURATION_KEY} in the host's fairwayd.toml"
    )
    if not any(_below(resolved, prefix) for prefix in prefixes):
        raise refusal
    try:
        file = os.open(resolved, os.O_PATH | os.O_NOFOLLOW | os.O_CLOEXEC)
    except (FileNotFoundError, NotADirectoryError):
        if not create or resolved.suffix == ".sock":  # a folder in its place would keep the real one away
            raise NotFound(
                f"bind mount of {source}: there is no such path on this host; create it there first"
            ) from None
        file = _make_folder(source, resolved)
    try:
        # Where the kernel really ended up: a folder on the way may have become a link meanwhile.
        reached = Path(f"/proc/self/fd/{file}").readlink()
        if not any(_below(reached, prefix) for prefix in prefixes):
            raise refusal
        info = os.fstat(file)
    finally:
        os.close(file)
    writable = any(_below(reached, prefix) for prefix in for_writing)
    return CheckedSource(resolved, info.st_dev, info.st_ino, not writable)


@usual_umask()
def _make_folder(source: str, resolved: Path) -> int:
    """A descriptor of the folder, made with what lacks above it. It follows no link: `resolved` had none, so one that
    is there now leads elsewhere. Raises NotFound."""
    folder = os.open("/", os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        for part in resolved.parts[1:]:
            with contextlib.suppress(FileExistsError):
                os.mkdir(part, FOLDER_MODE, dir_fd=folder)
            inner = os.open(part, os.O_PATH | os.O_NOFOLLOW | os.O_CLOEXEC, dir_fd=folder)
            os.close(folder)
            folder = inner
            if not stat.S_ISDIR(os.fstat(folder).st_mode):
                raise OSError(errno.ENOTDIR, f"{part} is no folder")
    except OSError as error:
        os.close(folder)
        raise NotFound(f"bind mount of {source}: the folder cannot be made on this host: {error}") from None
    return folder


def _below(path: Path, prefix: Path) -> bool:
    return path == prefix or prefix in path.parents
