"""Creates containers and their tasks in containerd, and removes them even if only partly created.

Here "task" has containerd's meaning: the running process of a container.
"""

from __future__ import annotations

import json
import logging
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any

import trio
from google.protobuf.any_pb2 import Any as AnyMessage

from proto import containerd_pb2 as api
from proto.process.backoff import Backoff
from runtime.cgroups import Groups, init_pid
from runtime.containerd.connection import Connection
from runtime.containerd.layers import Layers
from runtime.containerd.runtimes import OciRuntime
from runtime.errors import NotFound, NotPossible, RuntimeFailure, Unavailable
from runtime.model import EXIT_CODE_UNKNOWN, ContainerRequest, ContainerState, ObservedContainer, RuntimeSettings

log = logging.getLogger(__name__)

SPEC_TYPE = "types.containerd.io/opencontainers/runtime-spec/1/Spec"
PROCESS_TYPE = "types.containerd.io/opencontainers/runtime-spec/1/Process"
CREATE_TIMEOUT_MS = 120_000
KILL_WAIT_MS_MAX = 30_000
KILL_POLL_MS_MIN = 500
KILL_POLL_MS_MAX = 4_000
CGROUP_POLL_MS = 20
CGROUP_REMOVE_TRIES_MAX = 50
OWN_PROCESSES_MAX = 4096  # cached process specifications

_STATES: dict[int, ContainerState] = {
    api.Process.Status.CREATED: "created",
    api.Process.Status.RUNNING: "running",
    api.Process.Status.STOPPED: "stopped",
    api.Process.Status.PAUSED: "paused",
    api.Process.Status.PAUSING: "paused",
}


class Containers:
    def __init__(self, connection: Connection, settings: RuntimeSettings, groups: Groups) -> None:
        self._connection = connection
        self._settings = settings
        self._groups = groups
        self.layers = Layers(connection, settings.snapshotter)
        self._process_specs: dict[str, dict[str, Any]] = {}

    async def create(
        self, request: ContainerRequest, labels: dict[str, str], spec: dict[str, Any], runtime: OciRuntime
    ) -> None:
        """Creates the container.

        Call this before creating the snapshot, because the container protects the snapshot from garbage collection.
        """
        container = api.Container(
            id=request.id,
            labels=labels,
            image=request.spec.image,
            runtime=api.ContainerRuntime(name=runtime.shim, options=runtime.options),
            spec=AnyMessage(type_url=SPEC_TYPE, value=json.dumps(spec, separators=(",", ":")).encode()),
            snapshotter=self._settings.snapshotter,
            snapshot_key=request.layer or request.id,
        )
        await self._connection.do("containers.v1.Containers/Create", api.CreateContainerRequest(container=container))

    async def create_task(
        self,
        container_id: str,
        mounts: Sequence[api.Mount],
        stdin: str,
        stdout: str,
        stderr: str,
        tty: bool,
        runtime: OciRuntime,
    ) -> int:
        """Creates the process without starting the user's program, and returns its PID."""
        request = api.CreateTaskRequest(
            container_id=container_id,
            rootfs=mounts,
            stdin=stdin,
            stdout=stdout,
            stderr=stderr,
            terminal=tty,
            options=runtime.options,
        )
        reply = await self._connection.unary(
            "tasks.v1.Tasks/Create", request, api.CreateTaskResponse, timeout_ms=CREATE_TIMEOUT_MS
        )
        return reply.pid

    async def start(self, container_id: str, exec_id: str = "") -> int:
        request = api.StartRequest(container_id=container_id, exec_id=exec_id)
        return (await self._connection.unary("tasks.v1.Tasks/Start", request, api.StartResponse)).pid

    async def kill(self, container_id: str, number: int, *, exec_id: str = "", everything: bool = False) -> None:
        """Sends a signal. Raises NotFound if the process has exited."""
        request = api.KillRequest(container_id=container_id, exec_id=exec_id, signal=number, all=everything)
        await self._connection.do("tasks.v1.Tasks/Kill", request)

    async def get_process(self, container_id: str) -> api.Process | None:
        """Returns the container's main process, or None if it has no task."""
        request = api.GetTaskRequest(container_id=container_id)
        try:
            reply = await self._connection.unary("tasks.v1.Tasks/Get", request, api.GetTaskResponse)
            return self._with_known_status(reply.process)
        except NotFound:
            return None
        except RuntimeFailure as error:
            if isinstance(error, Unavailable) and not await self._connection.answers():
                raise
            log.debug("container %s: its shim does not answer or has ended: %s", container_id, error)
            return self._with_known_status(api.Process(id=container_id))

    async def spec(self, container_id: str) -> tuple[dict[str, Any], dict[str, str]]:
        """Returns the container's OCI specification and labels."""
        request = api.GetContainerRequest(id=container_id)
        reply = await self._connection.unary("containers.v1.Containers/Get", request, api.GetContainerResponse)
        spec: dict[str, Any] = json.loads(reply.container.spec.value)
        return spec, dict(reply.container.labels)

    async def own_process(self, container_id: str) -> Mapping[str, Any]:
        """Returns the `process` section of the OCI specification. It is cached, since every health check needs it."""
        if container_id not in self._process_specs:
            spec, _ = await self.spec(container_id)
            if len(self._process_specs) >= OWN_PROCESSES_MAX:
                self._process_specs.clear()
            self._process_specs[container_id] = spec["process"]
        return self._process_specs[container_id]

    async def list(self) -> Sequence[ObservedContainer]:
        """Lists the namespace's containers. One that lost its task, as after a power cut, counts as stopped."""
        containers = await self._connection.unary(
            "containers.v1.Containers/List", api.ListContainersRequest(), api.ListContainersResponse
        )
        tasks = await self._connection.unary("tasks.v1.Tasks/List", api.ListTasksRequest(), api.ListTasksResponse)
        processes = {process.id or process.container_id: self._with_known_status(process) for process in tasks.tasks}
        return [
            self._to_observation(entry, processes.get(entry.id) or self._find_unlisted(entry.id))
            for entry in containers.containers
        ]

    async def delete(self, container_id: str) -> None:
        """Kills the container and removes its task, record, snapshot and cgroups. Is idempotent."""
        await self._delete_task(container_id)
        with suppress(NotFound):
            await self._connection.do("containers.v1.Containers/Delete", api.DeleteContainerRequest(id=container_id))
        self._process_specs.pop(container_id, None)
        await self.layers.remove_unless_kept(container_id)  # a "kept" writable layer is reused after a restart
        for _ in range(CGROUP_REMOVE_TRIES_MAX):
            if await trio.to_thread.run_sync(self._groups.remove, container_id):
                break
            await trio.sleep(CGROUP_POLL_MS / 1000)
        else:
            log.warning("container %s: a control group cannot be removed", container_id)

    async def _delete_task(self, container_id: str) -> None:
        request = api.DeleteTaskRequest(container_id=container_id)
        try:
            await self._connection.do("tasks.v1.Tasks/Delete", request)
            return
        except NotFound:
            return
        except RuntimeFailure as error:
            if not isinstance(error, NotPossible):
                log.debug("container %s is not deleted at once: %s", container_id, error)
        deadline = trio.current_time() + KILL_WAIT_MS_MAX / 1000
        backoff = Backoff(KILL_POLL_MS_MIN, KILL_POLL_MS_MAX)
        while True:
            try:
                # Killing PID 1 kills every process in its PID namespace.
                await self.kill(container_id, 9)
            except RuntimeFailure as error:
                log.debug("container %s: %s", container_id, error)
            await self._wait_stopped(container_id, backoff.delay)
            try:
                await self._connection.do("tasks.v1.Tasks/Delete", request)
                return
            except NotFound:
                return
            except RuntimeFailure:
                if trio.current_time() > deadline:
                    raise
            backoff.increase()

    async def _wait_stopped(self, container_id: str, wait_ms: int) -> None:
        """Waits up to `wait_ms` for the task to exit. This is cheaper than another kill, which spawns a process."""
        request = api.WaitRequest(container_id=container_id)
        with suppress(RuntimeFailure):
            await self._connection.unary("tasks.v1.Tasks/Wait", request, api.WaitResponse, timeout_ms=wait_ms)

    def _find_unlisted(self, container_id: str) -> api.Process | None:
        """Finds a running task that containerd did not list, which happens in 2.3 and later if the shim is slow."""
        process = self._with_known_status(api.Process(id=container_id))
        return process if process.pid else None

    def _with_known_status(self, process: api.Process) -> api.Process:
        """Fills in the state from the cgroup if it is unknown because the shim does not respond."""
        status = api.Process.Status
        if process.status == status.UNKNOWN:
            process.pid = init_pid(self._groups.of(process.id or process.container_id))
            process.status = status.RUNNING if process.pid else status.STOPPED
            process.exit_status = 0 if process.pid else EXIT_CODE_UNKNOWN
        return process

    def _to_observation(self, entry: api.Container, process: api.Process | None) -> ObservedContainer:
        labels = dict(entry.labels)
        started_ms = entry.created_at.ToMilliseconds()
        if process is None:
            return ObservedContainer(
                entry.id, labels, "stopped", exit_code=EXIT_CODE_UNKNOWN, started_unix_ms=started_ms
            )
        state = _STATES.get(process.status, "stopped")
        is_stopped = state == "stopped"
        return ObservedContainer(
            entry.id,
            labels,
            state,
            0 if is_stopped else process.pid,
            process.exit_status if is_stopped else 0,
            self._groups.killed_for_memory(entry.id),
            started_ms,
            process.exited_at.ToMilliseconds() if is_stopped else 0,
        )
