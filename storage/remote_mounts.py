"""Mounts network file systems on this host, once per task, to be bound into its container.

A `RemoteNeed` is a task's request for one such mount.
"""

from __future__ import annotations

import contextlib
import ctypes
import hashlib
import os
import socket
import subprocess
from pathlib import Path

from spec.volumes.remote_options import FLAGS, read_options
from spec.volumes.remotes import CEPH, GLUSTER, GLUSTER_BACKUPS, PROTOCOLS, SMB, servers_in, split_source
from storage.errors import NotFound, StorageFailure
from storage.mount_plan import RemoteNeed
from storage.mounting import mount

GLUSTER_S_MAX = 25.0
GLUSTER_LOG = "/var/log/glusterfs/fairway.log"  # the client's package rotates the logs in this folder
_FUSE = Path("/dev/fuse")
_MNT_DETACH = 0x2  # <sys/mount.h>
_libc = ctypes.CDLL(None, use_errno=True)


def restrictions(need: RemoteNeed) -> tuple[str, ...]:
    """Returns the restrictive mount(8) flags to apply. This host does not trust remote content."""
    return "nosuid", "nodev", *({"noexec"} & read_options(need.source, need.options).flags)


def mount_remote(folder: Path, task_id: str, need: RemoteNeed) -> Path:
    """Mounts the file system and returns its path.

    Safe to repeat, but blocks until the server answers. Raises StorageFailure.
    """
    path = folder / task_id / hashlib.sha256(need.target.encode()).hexdigest()[:12]
    path.mkdir(mode=0o700, parents=True, exist_ok=True)
    if os.path.ismount(path):
        return path
    options = read_options(need.source, need.options)
    flags = sorted({*options.flags, *restrictions(need)})
    try:
        if need.file_system == GLUSTER:
            _mount_gluster(options.source, path, [*options.client], flags)
        else:
            _mount_in_kernel(need.file_system, options.source, path, [*options.client], flags)
    except StorageFailure as error:
        _detach(path)
        raise type(error)(f"mount {need.target}: {options.source} ({need.file_system}): {error}") from None
    return path


def unmount_remotes(folder: Path, task_id: str) -> None:
    """Unmounts a task's network file systems.

    Safe to repeat. It never deletes files, and keeps folders that are still mounted.
    """
    task_folder = folder / task_id
    if not task_folder.is_dir():
        return
    for path in task_folder.iterdir():
        _detach(path)
    with contextlib.suppress(OSError):
        task_folder.rmdir()


def _detach(path: Path) -> None:
    """Unmounts lazily, without waiting for an unreachable server."""
    _libc.umount2(os.fsencode(path), _MNT_DETACH)
    with contextlib.suppress(OSError):
        path.rmdir()


def _mount_in_kernel(file_system: str, source: str, path: Path, options: list[str], flags: list[str]) -> None:
    source, options = _resolve_host_names(file_system, source, options)
    if PROTOCOLS.get(file_system) is SMB and "guest" in options:  # mount.cifs turns it into an empty user name
        options = [option for option in options if option != "guest"]
        if not any(option.startswith(("user=", "username=")) for option in options):
            options.append("username=")
    text = ",".join(option.replace(",", ",,") for option in options)  # SMB escapes a comma in a password as ",,"
    try:
        mount(source, path, file_system, text, sum(FLAGS[flag] for flag in flags))
    except StorageFailure as error:
        raise StorageFailure(f"{error}; `dmesg` on this host may say more, such as which option is wrong") from None


def _mount_gluster(source: str, path: Path, options: list[str], flags: list[str]) -> None:
    """Starts the Gluster client, which goes into the background once the volume answers and exits on unmount."""
    if not _FUSE.exists():
        raise StorageFailure(f"this host's kernel has no FUSE: {_FUSE} is missing")
    [(server, _)], remote_path = split_source(GLUSTER, source)
    volume, _, subfolder = remote_path.lstrip("/").partition("/")
    arguments = [
        *(f"volfile-server={host}" for host in dict.fromkeys([server, *servers_in(options, (GLUSTER_BACKUPS,))])),
        f"volfile-id={volume}",
        *([f"subdir-mount=/{subfolder}"] if subfolder else []),
        *(option for option in options if not option.startswith(GLUSTER_BACKUPS)),
        f"fuse-mountopts={','.join(flags)}",
        f"log-file={GLUSTER_LOG}",
        "log-level=WARNING",
    ]
    command = [GLUSTER, *(f"--{argument}" for argument in arguments), str(path)]
    null = subprocess.DEVNULL
    try:
        result = subprocess.run(command, stdin=null, stdout=null, stderr=null, timeout=GLUSTER_S_MAX, check=False)
    except FileNotFoundError:
        raise StorageFailure("this host has no Gluster client; install glusterfs-client") from None
    except subprocess.TimeoutExpired:
        raise StorageFailure(f"it did not answer within {GLUSTER_S_MAX:.0f} s") from None
    if result.returncode or not os.path.ismount(path):
        raise StorageFailure(f"it cannot be mounted; {GLUSTER_LOG} on this host says why")


def _resolve_host_names(file_system: str, source: str, options: list[str]) -> tuple[str, list[str]]:
    """Resolves the host names in the source and options, because the kernel does not."""
    if file_system == CEPH:
        return _ceph_source(source), options
    if file_system in PROTOCOLS and not servers_in(options, PROTOCOLS[file_system].instead):
        [(server, _)], _ = split_source(file_system, source)
        options = [*options, f"addr={server}"]
    return source, [
        name + equals + (_address(value) if name in ("addr", "ip", "mountaddr") else value)
        for name, equals, value in (option.partition("=") for option in options)
    ]


def _ceph_source(source: str) -> str:
    """Resolves the monitors' names in a Ceph source. At least one must resolve."""
    monitors, path = split_source(CEPH, source)
    addresses = []
    errors = []
    for name, port in monitors:
        try:
            address = _address(name)
            addresses.append((f"[{address}]" if ":" in address else address) + port)
        except NotFound as error:
            errors.append(error)
    if not addresses:
        raise errors[0]
    return f"{','.join(addresses)}:{path}"


def _address(name: str) -> str:
    try:
        return str(socket.getaddrinfo(name, None, type=socket.SOCK_STREAM)[0][4][0])
    except (OSError, UnicodeError) as error:
        raise NotFound(f"the address of {name} is not known: {error}") from None
