"""Runs debug containers beside this host's tasks. Each shares only one task's network, processes and IPC.

They belong to the client that requested them and are not cluster tasks. They end with that client, with the task, or
when the daemon restarts. The agent leaves containers with LABEL_DEBUG to this module.
"""

from __future__ import annotations

import logging
import random
from collections.abc import Callable

import trio

from daemon.agent.images.agent import ImageAgent
from daemon.agent.task_failure import TaskFailure
from daemon.agent.tasks.container import LABEL_APP, LABEL_TASK
from daemon.agent.tasks.etc_files import NAMES, TaskFolders
from daemon.agent.tasks.network_mode import host_name
from daemon.agent.tasks.templates import expand_templates
from daemon.node.errors import Kind, Refused
from daemon.node.host.facts import memory_bytes
from daemon.node.host.view import HostView
from proto import objects_pb2 as objects
from proto.host_pb2 import ExecStart
from proto.process import ticker
from runtime.errors import NotFound, RuntimeFailure
from runtime.model import BindMount, ContainerRequest, Joins
from runtime.oci import apparmor
from runtime.oci import joined_namespaces as joining
from runtime.runtime import Runtime

logger = logging.getLogger(__name__)

LABEL_DEBUG = "fairway.debug"  # its value is the id of the task that is being debugged
AT_ONCE_MAX = 8
MEMORY_BYTES_MAX = 256 << 20  # memory limit of one debug container
SPARE_BYTES_MIN = 128 << 20  # host memory that must stay free in addition to that
IMAGE_WAIT_S_MAX = 10.0  # a freshly pulled image may not be in this host's view of the cluster yet
POLL_INTERVAL_S = 0.1
CLEAN_INTERVAL_S = 60.0
REMOVE_S_MAX = 30.0


class DebugContainers:
    def __init__(self, runtime: Runtime, images: ImageAgent, view: HostView, folders: TaskFolders) -> None:
        self.runtime = runtime
        self._images = images
        self._view = view
        self._folders = folders
        self._active_ids: set[str] = set()

    async def run(self) -> None:
        """Removes abandoned debug containers, mainly those of an earlier daemon, until cancelled."""
        while True:
            try:
                for container in await self.runtime.list():
                    if LABEL_DEBUG in container.labels and container.id not in self._active_ids:
                        logger.info("removing container %s: whoever debugged has gone", container.id)
                        await self.runtime.delete(container.id)
            except RuntimeFailure as error:
                logger.warning("containers for debugging are not looked at: %s", error)
            await ticker.sleep(CLEAN_INTERVAL_S)

    async def make(self, start: ExecStart, progress: Callable[[str], None]) -> str:
        """Creates a container, unstarted, and returns its id for a later `remove`. Raises Refused, RuntimeFailure."""
        if len(self._active_ids) >= AT_ONCE_MAX:
            raise Refused(f"{AT_ONCE_MAX} tasks of this host are being debugged already", Kind.EXHAUSTED)
        available_bytes, _ = await trio.to_thread.run_sync(memory_bytes)
        if available_bytes < MEMORY_BYTES_MAX + SPARE_BYTES_MIN:
            raise Refused(
                f"the host of the task has only {available_bytes >> 20} MiB of memory left; a container for debugging "
                f"may take {MEMORY_BYTES_MAX >> 20} MiB, and {SPARE_BYTES_MIN >> 20} MiB are kept free",
                Kind.EXHAUSTED,
            )
        container_id = f"debug-{random.getrandbits(64):016x}"
        self._active_ids.add(container_id)
        try:
            await self._make(container_id, start, progress)
        except BaseException:
            await self.remove(container_id)
            raise
        return container_id

    async def remove(self, container_id: str) -> None:
        """Kills and removes the container; safe to repeat or cancel. If that fails, `run` removes it later."""
        with trio.move_on_after(REMOVE_S_MAX, shield=True):
            try:
                await self.runtime.delete(container_id)
            except RuntimeFailure as error:
                logger.warning("container %s: %s", container_id, error)
        self._active_ids.discard(container_id)

    async def _make(self, container_id: str, start: ExecStart, progress: Callable[[str], None]) -> None:
        task = next((task for task in self._view.tasks if task.meta.id == start.task_id), None)
        if task is None:
            raise Refused("the task is no longer on its host", Kind.NOT_FOUND)
        try:
            process_id = await self.runtime.init_pid(task.meta.id)
        except NotFound as error:
            raise Refused("the task is no longer running on its host", Kind.NOT_FOUND) from error
        await self._wait_for_image(start.debug.image_digest)
        try:
            await self._images.ensure(start.debug.image_digest, start.debug.image, progress)
        except TaskFailure as failure:
            raise Refused(str(failure), Kind.NOT_POSSIBLE) from failure
        await self.runtime.create(
            ContainerRequest(
                id=container_id,
                image_digest=start.debug.image_digest,
                spec=spec_of(start),
                resources=objects.Resources(memory_limit_bytes=MEMORY_BYTES_MAX),
                labels={LABEL_DEBUG: task.meta.id, LABEL_TASK: task.meta.name, LABEL_APP: task.app},
                hostname=host_name(expand_templates(task, self._view).spec.container, task),
                files=self._files(task.meta.id),
                joined=Joins(task.meta.id, joining.ALL),
                # must match the task, or the debug container could not inspect the task's processes
                confined=apparmor.confines(process_id),
            )
        )

    async def _wait_for_image(self, digest: str) -> None:
        with trio.move_on_after(IMAGE_WAIT_S_MAX):
            while all(image.manifest_digest != digest for image in self._view.images):  # noqa: ASYNC110
                await trio.sleep(POLL_INTERVAL_S)

    def _files(self, task_id: str) -> tuple[BindMount, ...]:
        """Returns mounts of the task's files in /etc: resolv.conf, hosts and hostname."""
        folder = self._folders.found(task_id)
        return tuple(BindMount(folder / name, f"/etc/{name}") for name in NAMES if (folder / name).is_file())


def spec_of(start: ExecStart) -> objects.ContainerSpec:
    """Returns the debug container's spec: the requested command or else the image's, as root by default, and able to
    inspect the task's processes (ptrace(2)) and its files through /proc/1/root. Pure."""
    spec = objects.ContainerSpec(
        image=start.debug.image,
        tty=start.tty,
        stdin_open=start.stdin,
        user=start.user or "0",
        working_dir=start.working_dir,
        environment=dict(start.environment),
        cap_add=["SYS_PTRACE"],
        logging=objects.Logging(driver=objects.Logging.DRIVER_NONE),
    )
    if start.command:
        spec.entrypoint.values.extend(start.command)
    return spec
