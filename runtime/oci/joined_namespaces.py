"""Lets a container join the namespaces of a running one.

Namespaces are referenced by open descriptors, because PIDs can be reused. Sharing IPC includes /dev/shm, whose mount
can be cloned only from within the other container's mount namespace (mount_namespaces(7)).
"""

from __future__ import annotations

import dataclasses
import logging
import os
import threading
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import trio

from proto.process.umask import usual_umask
from runtime.errors import CannotStart
from runtime.model import BindMount, ContainerRequest
from runtime.oci import mount_trees as trees
from runtime.oci.user_namespaces import make_network_within, path_for_runtime

log = logging.getLogger(__name__)

NETWORK = "network"
PROCESSES = "pid"
IPC = "ipc"
USERS = "user"
ALL = (NETWORK, PROCESSES, IPC)
SHM = "/dev/shm"  # noqa: S108 a path in the container
_PROC_NS_NAMES = {NETWORK: "net"}
_SHM_OPTIONS = ["bind", "private", "rw", "nosuid", "noexec", "nodev"]


@asynccontextmanager
async def hold_namespaces(
    request: ContainerRequest, folder: Path, init_pid: Callable[[str], Awaitable[int]]
) -> AsyncIterator[Joined]:
    """Holds the namespaces open while the new container joins them.

    `folder` is for temporary mount points; user_namespaces.Staging removes leftovers from it after a crash. Raises
    CannotStart, or NotFound from `init_pid` if the other container is not running.
    """
    if request.joined is None:
        yield Joined((), folder)
        return
    joined = Joined(request.joined.kinds, folder / f"{request.id}-joined" / "m0")
    try:
        await joined.hold(request.joined.container_id, init_pid)
        yield joined
    finally:
        with trio.CancelScope(shield=True):
            await trio.to_thread.run_sync(joined.release)


@asynccontextmanager
async def network_maker(
    container_id: str, init_pid: Callable[[str], Awaitable[int]]
) -> AsyncIterator[Callable[[Path], None]]:
    """Yields a function that creates a network namespace owned by the container's user namespace.

    A container that joins the user namespace would otherwise have no privileges over its network. Raises NotFound or
    CannotStart.
    """
    joined = Joined((USERS,), None)
    try:
        await joined.hold(container_id, init_pid)
        yield lambda path: make_network_within(joined.path(USERS), path)
    finally:
        joined.release()


class Joined:
    """Holds a container's namespaces open until `release`, and mounts its /dev/shm on `folder`."""

    def __init__(self, kinds: Sequence[str], folder: Path | None) -> None:
        self._kinds = kinds
        self._folder = folder
        self._descriptors: dict[str, int] = {}
        self._shm_mounted = False

    async def hold(self, container_id: str, init_pid: Callable[[str], Awaitable[int]]) -> None:
        """Opens the namespaces. Raises CannotStart, or NotFound if the container is not running."""
        process_id = await init_pid(container_id)
        try:
            await trio.to_thread.run_sync(self._open, process_id)
            if await init_pid(container_id) != process_id:  # guards against PID reuse
                raise CannotStart("the container whose namespaces it is to share has ended")
            if IPC in self._kinds:
                await trio.to_thread.run_sync(self._mount_shm)
        except OSError as error:
            raise CannotStart(f"namespaces of container {container_id} cannot be shared: {error}") from error

    def applied(self, oci: dict[str, Any]) -> dict[str, Any]:
        """Adds the shared namespaces to an OCI specification. A shared network keeps the other container's sysctls."""
        if not self._kinds:
            return oci
        linux = oci["linux"]
        private_namespaces = [namespace for namespace in linux["namespaces"] if namespace["type"] not in self._kinds]
        shared_namespaces = [{"type": kind, "path": self.path(kind)} for kind in self._kinds]
        linux["namespaces"] = [*private_namespaces, *shared_namespaces]
        if NETWORK in self._kinds:
            linux["sysctl"] = {}
        if self._shm_mounted:
            mount = {"destination": SHM, "type": "bind", "source": str(self._folder), "options": list(_SHM_OPTIONS)}
            oci["mounts"] = [mount if entry["destination"] == SHM else entry for entry in oci["mounts"]]
        return oci

    def checked(self, request: ContainerRequest) -> ContainerRequest:
        """Returns the request with the shared /dev/shm added, so that mount_checks.py verifies it too."""
        if not self._shm_mounted or self._folder is None:
            return request
        info = self._folder.stat()
        shm = BindMount(self._folder, SHM, identity=(info.st_dev, info.st_ino))
        return dataclasses.replace(request, mounts=(*request.mounts, shm))

    def path(self, kind: str) -> str:
        """Returns a path by which other host processes can open the namespace."""
        return path_for_runtime(self._descriptors[kind])

    def release(self) -> None:
        """Releases the namespaces without affecting containers that joined them. Blocks, and is idempotent."""
        while self._descriptors:
            os.close(self._descriptors.popitem()[1])
        try:
            if self._folder is not None and self._folder.is_dir():
                if self._shm_mounted:
                    trees.unmount(self._folder)
                self._folder.rmdir()
                self._folder.parent.rmdir()
        except OSError as error:  # this must not fail the container's creation
            log.warning("%s is left: %s", self._folder, error)

    def _open(self, process_id: int) -> None:
        kinds = list(self._kinds)
        if IPC in self._kinds:
            kinds.append("mnt")
        for kind in kinds:
            path = f"/proc/{process_id}/ns/{_PROC_NS_NAMES.get(kind, kind)}"
            self._descriptors[kind] = os.open(path, os.O_RDONLY | os.O_CLOEXEC)

    @usual_umask()
    def _mount_shm(self) -> None:
        assert self._folder is not None
        self._folder.mkdir(parents=True, mode=0o711, exist_ok=True)
        tree = _clone_from_namespace(self._descriptors.pop("mnt"), SHM)
        try:
            trees.attach(tree, self._folder)
        finally:
            os.close(tree)
        self._shm_mounted = True


def _clone_from_namespace(mount_namespace: int, path: str) -> int:
    """Clones a mount from another namespace in a throwaway thread, and closes `mount_namespace`."""
    results: list[int] = []
    errors: list[OSError] = []

    def run() -> None:
        try:
            trees.enter_mount_namespace(mount_namespace)
            results.append(trees.clone(Path(path), recursive=False))
        except OSError as error:
            errors.append(error)
        finally:
            os.close(mount_namespace)

    thread = threading.Thread(target=run, name="mount namespace")
    thread.start()
    thread.join()
    if errors:
        raise errors[0]
    return results[0]
