"""Runs containers in user namespaces, so that their root is unprivileged on the host (user_namespaces(7)).

Images and volumes keep their owners on disk. The container sees them through ID-mapped mounts (id_mapped_mounts.py),
which are *staged*: mounted in a temporary folder until runc has mounted them in the container. All containers on a host
share one ID range.
"""

from __future__ import annotations

import dataclasses
import fcntl
import logging
import os
import re
import subprocess
import threading
import time
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, TypeVar

import trio

from proto import containerd_pb2 as api
from proto.process.folders import nearest_existing
from proto.process.umask import usual_umask
from runtime.errors import InvalidRequest, MissingFeature
from runtime.model import BindMount, ContainerRequest
from runtime.oci import id_mapped_mounts as mapped
from runtime.oci import mount_trees as trees

log = logging.getLogger(__name__)

IDS = 65_536  # number of user and group IDs that a container has; `first` is the host ID of its ID 0
_FOLDER_PREFIX = "m"  # prefix of staged folders
_FILE_PREFIX = "f"  # prefix of staged files
_FILE = "file"  # a file's mount point
_OCTAL = re.compile(r"\\([0-7]{3})")  # how mountinfo writes spaces: proc_pid_mountinfo(5)
_PING_SYSCTL = "net.ipv4.ping_group_range"
_CREATE_S_MAX = 10.0
_NS_GET_USERNS = 0xB701  # linux/nsfs.h
T = TypeVar("T")


class UserNamespace:
    """Maps IDs 0 to 65,535 to host IDs starting at `first`. The namespace is created on first use."""

    def __init__(self, first: int) -> None:
        self.first = first
        self._descriptor: int | None = None
        self._lock = threading.Lock()

    def descriptor(self) -> int:
        """Returns the namespace's descriptor. Blocks, and raises OSError or subprocess.SubprocessError."""
        with self._lock:
            if self._descriptor is None:
                self._descriptor = _create_namespace(self.first)
            return self._descriptor


def check(first: int, folder: Path) -> str:
    """Returns why user namespaces cannot be used with the file system of `folder`, or "" if they can. Blocks."""
    if first < IDS:
        return f"containerd.user_ids_first is {first}; below {IDS} are users of the host"
    release = os.uname().release.split("-")[0].split(".")
    if (int(release[0]), int(release[1])) < (5, 19):
        return "layers of images can be shifted by Linux 5.19 and newer only"
    try:
        mapped.probe(nearest_existing(folder), UserNamespace(first).descriptor())
    except (OSError, subprocess.SubprocessError) as error:
        return f"{error}"
    return ""


class Staging:
    """Prepares user namespaces for a host's containers. `first` is the host ID of their root; 0 disables them."""

    def __init__(self, first: int, folder: Path) -> None:
        self._namespace = UserNamespace(first)
        self._folder = folder

    def clear(self) -> None:
        """Removes the staged mounts that an earlier daemon left. Blocks."""
        if not self._folder.is_dir():
            return
        for stage in self._folder.iterdir():
            try:
                _remove(stage)
            except OSError as error:
                log.warning("%s is left: %s", stage, error)

    def make_network(self, path: Path) -> None:
        """Creates a container's network namespace and mounts it on `path`.

        It is owned by a new user namespace, which it keeps alive. Blocks, and raises OSError.
        """

        def capture(process: Path) -> None:
            _write_id_maps(process, self._namespace.first)
            path.touch(mode=0o600, exist_ok=True)
            trees.bind(process / "ns/net", path)

        _in_child(["unshare", "--user", "--net", "cat"], "net", capture)

    @asynccontextmanager
    async def staged(self, request: ContainerRequest) -> AsyncIterator[tuple[ContainerRequest, Stage | None]]:
        """Yields the request with ID-mapped mounts, and its Stage, or None if it has no user namespace.

        Raises RuntimeFailure or OSError.
        """
        if not request.spec.isolation.user_namespace:
            yield request, None
            return
        if self._namespace.first < IDS:
            message = f"containerd.user_ids_first of this host's fairwayd.toml is {self._namespace.first}"
            raise MissingFeature(f"userns_mode private: {message}; write one from {IDS} on")
        stage = Stage(self._namespace, self._folder / request.id)
        try:
            yield await trio.to_thread.run_sync(stage.prepare, request), stage
        finally:
            with trio.CancelScope(shield=True):
                await trio.to_thread.run_sync(stage.remove)


class Stage:
    """Holds one container's ID-mapped mounts in a folder until the container is created."""

    def __init__(self, namespace: UserNamespace, folder: Path) -> None:
        self.first = namespace.first
        self._namespace = namespace
        self._folder = folder
        self._network_userns_fd: int | None = None
        self._count = 0

    def prepare(self, request: ContainerRequest) -> ContainerRequest:
        """Returns the request with ID-mapped bind mounts.

        `request.files`, such as /etc/hosts, are chowned instead, since they may be on a tmpfs that cannot map IDs.
        Blocks, and raises MissingFeature or OSError.
        """
        for file in request.files:
            info = file.source.stat()
            if info.st_uid < self._namespace.first:
                os.chown(file.source, self._namespace.first + info.st_uid, self._namespace.first + info.st_gid)
        mounts = [
            dataclasses.replace(mount, source=self._mount_mapped(mount.source))
            if isinstance(mount, BindMount)
            else mount
            for mount in request.mounts
        ]
        return dataclasses.replace(request, mounts=tuple(mounts))

    def root(self, mounts: Sequence[api.Mount]) -> Sequence[api.Mount]:
        """Returns the root mount with ID-mapped image layers. Blocks, and raises MissingFeature or OSError."""
        if len(mounts) != 1 or mounts[0].type != "overlay":
            raise MissingFeature("userns_mode private needs the snapshotter overlayfs and an image with layers")
        options = []
        for option in mounts[0].options:
            name, _, value = option.partition("=")
            if name == "lowerdir":
                layers = [str(self._mount_mapped(Path(layer))) for layer in value.split(":")]
                option = f"lowerdir={':'.join(layers)}"
            elif name == "upperdir":
                info = Path(value).stat()
                if info.st_uid < self._namespace.first:
                    os.chown(value, self._namespace.first + info.st_uid, self._namespace.first + info.st_gid)
            options.append(option)
        return [api.Mount(type="overlay", source=mounts[0].source, options=options)]

    def apply(self, oci: dict[str, Any], network_namespace: Path | None) -> None:
        """Adds the user namespace to the specification.

        It must be the one that owns the network namespace. Otherwise the container's root would have no privileges
        there, and no process could enter both. Raises InvalidRequest or OSError.
        """
        linux = oci["linux"]
        user_namespace = {"type": "user"}
        if network_namespace is not None:
            self._network_userns_fd = _owner_of(network_namespace)
            user_namespace["path"] = path_for_runtime(self._network_userns_fd)
        # An existing entry is another container's namespace (joined_namespaces.py).
        if all(entry["type"] != "user" for entry in linux["namespaces"]):
            linux["namespaces"].append(user_namespace)
        for kind in ("uidMappings", "gidMappings"):
            linux[kind] = [{"containerID": 0, "hostID": self.first, "size": IDS}]
        if "kernel.domainname" in linux["sysctl"]:
            raise InvalidRequest("domainname: it cannot be set in a user namespace; leave out one of the two")
        if _PING_SYSCTL in linux["sysctl"]:
            linux["sysctl"][_PING_SYSCTL] = f"0 {IDS - 1}"
        for mount in oci["mounts"]:
            if mount["type"] == "bind":
                mount["options"] += _locked_flags(mount["source"])

    def remove(self) -> None:
        """Removes the staged mounts without affecting the container's copies. Blocks, and is idempotent."""
        userns_fd = self._network_userns_fd
        self._network_userns_fd = None
        if userns_fd is not None:
            os.close(userns_fd)
        try:
            _remove(self._folder)
        except OSError as error:  # this must not fail the container's creation
            log.warning("%s is left: %s", self._folder, error)

    def _mount_mapped(self, source: Path) -> Path:
        if source.is_dir():
            target = self._new_folder(_FOLDER_PREFIX)
        else:
            target = self._new_folder(_FILE_PREFIX) / _FILE
            target.touch()
        try:
            mapped.mount_mapped(source, target, self._namespace.descriptor())
        except OSError as error:
            raise MissingFeature(
                f"userns_mode private: the owners of {source} cannot be shifted ({error.strerror}): its file system "
                "or this kernel does not have that"
            ) from error
        return target

    @usual_umask()
    def _new_folder(self, kind: str) -> Path:
        folder = self._folder / f"{kind}{self._count}"
        self._count += 1
        folder.mkdir(parents=True, mode=0o711)
        return folder


def make_network_within(user_namespace: str, path: Path) -> None:
    """Creates a network namespace owned by `user_namespace` and mounts it on `path`. Blocks; raises OSError."""

    def capture(process: Path) -> None:
        path.touch(mode=0o600, exist_ok=True)
        trees.bind(process / "ns/net", path)

    _in_child(["nsenter", f"--user={user_namespace}", "unshare", "--net", "cat"], "net", capture)


def _owner_of(namespace: Path) -> int:
    """Returns a descriptor for the user namespace that owns a namespace (ioctl_ns(2))."""
    descriptor = os.open(namespace, os.O_RDONLY | os.O_CLOEXEC)
    try:
        return fcntl.ioctl(descriptor, _NS_GET_USERNS)
    finally:
        os.close(descriptor)


def _locked_flags(source: str) -> list[str]:
    """Returns the mount's restrictions, which a user namespace cannot lift and must repeat (mount_namespaces(7))."""
    flags = os.statvfs(source).f_flag
    forbidden = {os.ST_NOSUID: "nosuid", os.ST_NODEV: "nodev", os.ST_NOEXEC: "noexec", os.ST_RDONLY: "ro"}
    return [option for flag, option in forbidden.items() if flags & flag]


def _remove(folder: Path) -> None:
    """Unmounts and removes a folder of staged mounts.

    Never deletes recursively, since anything still mounted is user data.
    """
    if not folder.is_dir():
        return
    prefix = f"{folder}/"
    for line in reversed(Path("/proc/self/mountinfo").read_text().splitlines()):
        mount_point = _OCTAL.sub(lambda match: chr(int(match[1], 8)), line.split()[4])
        if mount_point.startswith(prefix):
            trees.unmount(Path(mount_point))
    for entry in folder.iterdir():
        if entry.name.startswith(_FILE_PREFIX):
            (entry / _FILE).unlink(missing_ok=True)
        entry.rmdir()
    folder.rmdir()


def _create_namespace(first: int) -> int:
    def capture(process: Path) -> int:
        _write_id_maps(process, first)
        return os.open(process / "ns/user", os.O_RDONLY | os.O_CLOEXEC)

    return _in_child(["unshare", "--user", "cat"], "user", capture)


def path_for_runtime(descriptor: int) -> str:
    """Returns a path to a namespace that this process holds open.

    Without the dot, newer versions of runc mistake /proc/PID/... for the user namespace of process PID, and reject its
    ID mappings.
    """
    return f"/proc/./{os.getpid()}/fd/{descriptor}"


def _write_id_maps(process: Path, first: int) -> None:
    for kind in ("uid_map", "gid_map"):
        (process / kind).write_text(f"0 {first} {IDS}\n")


def _in_child(command: Sequence[str], kind: str, capture: Callable[[Path], T]) -> T:
    """Runs `command`, and calls `capture` with its /proc folder once it has a new namespace.

    A child is needed because a multithreaded process cannot enter a user namespace. The command must exit when its
    input closes. Raises OSError.
    """
    parent_inode = Path("/proc/self/ns", kind).stat().st_ino
    child = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL)
    assert child.stdin is not None
    try:
        process = Path(f"/proc/{child.pid}")
        deadline = time.monotonic() + _CREATE_S_MAX
        while (process / "ns" / kind).stat().st_ino == parent_inode:
            if child.poll() is not None or time.monotonic() > deadline:
                raise OSError(f"{' '.join(command)} makes no {kind} namespace; the log of fairwayd has its words")
            time.sleep(0.002)
        return capture(process)
    finally:
        child.stdin.close()
        child.wait()
