"""A host's containerd with its shims: containers, tasks and events. It outlives the daemon."""

from __future__ import annotations

import itertools
import json
import os
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from proto import containerd_pb2 as api
from runtime.errors import AlreadyExists, CannotStart, NotFound, NotPossible, RuntimeFailure, TimedOut
from runtime.logs import files as log_files
from runtime.logs import ids as log_ids
from runtime.logs.format import LineSplitter
from runtime.model import BindMount, ContainerRequest
from runtime.oci.mounts import INIT_TARGET
from tests.simulated.world.containerd.container import Container
from tests.simulated.world.containerd.images import Images
from tests.simulated.world.containerd.shell import is_program

if TYPE_CHECKING:
    from tests.simulated.world.host import Host

FIRST_PID = 2**22 + 1  # above any real one
EVENT_S = (0.001, 0.02)
_STATUS = api.Process.Status
_STATUSES = {"created": _STATUS.CREATED, "running": _STATUS.RUNNING, "stopped": _STATUS.STOPPED}


def check_program(name: str) -> None:
    if name != INIT_TARGET and not is_program(name):
        raise CannotStart(f'exec: "{name}": executable file not found in $PATH')


def _check_mount(mount: BindMount) -> None:
    if not mount.source.exists():
        raise CannotStart(f'error mounting to rootfs at "{mount.target}": no such file or directory')
    status = mount.source.stat()
    if mount.identity not in (None, (status.st_dev, status.st_ino)):
        raise CannotStart(f"bind mount at {mount.target}: something else was put in its place")


class Containerd:
    """`observers` hear of "created", "started", "listening", "signalled", "exited" and "deleted"."""

    def __init__(self, host: Host) -> None:
        self.host = host
        self.random = host.simulation.random(f"{host.name}/containerd")
        self.containers: dict[str, Container] = {}
        self.observers: list[Callable[[str, Container], None]] = []
        self.images = Images(host, lambda: [each.snapshot_key for each in self._records.values()])
        self.up = True
        self.requests: dict[str, ContainerRequest] = {}  # by id; the OCI specification does not have all of it
        self.subscribers: list[Callable[[api.Envelope | None], None]] = []  # None: the connection is over
        self.readers: list[Callable[[Container, str, bytes], None]] = []  # of what containers write
        self._records: dict[str, api.Container] = {}
        self._pids = itertools.count(FIRST_PID)
        self.calls: dict[str, Callable[[Any, str], Any]] = {
            **self.images.calls,
            "containers.v1.Containers/Create": self._create,
            "containers.v1.Containers/Get": self._get,
            "containers.v1.Containers/List": lambda *_: api.ListContainersResponse(containers=self._records.values()),
            "containers.v1.Containers/Delete": self._delete,
            "tasks.v1.Tasks/Create": self._create_task,
            "tasks.v1.Tasks/Start": self._start_task,
            "tasks.v1.Tasks/Kill": self._kill_task,
            "tasks.v1.Tasks/Get": lambda request, _: api.GetTaskResponse(process=_process(self.task(request))),
            "tasks.v1.Tasks/Wait": self._wait_task,
            "tasks.v1.Tasks/List": self._list_tasks,
            "tasks.v1.Tasks/Delete": self._delete_task,
        }
        host.on_power_cut.append(self._lose_power)

    def running(self) -> list[Container]:
        return [container for container in self.containers.values() if container.running]

    def by_pid(self, pid: int) -> Container | None:
        """None where no such process exists."""
        return next(
            (each for each in self.containers.values() if 0 != each.pid == pid and each.state != "stopped"), None
        )

    # ---- faults ---------------------------------------------------------------------------------------

    def kill(self) -> None:
        """Containers run on; calls fail until `start`, or the next boot."""
        self.host.note("containerd is killed")
        self.up = False
        while self.subscribers:
            self.subscribers.pop()(None)

    def start(self) -> None:
        self.host.note("containerd starts")
        self.up = True

    def _lose_power(self) -> None:
        self.up = True
        for container in self.containers.values():
            container.lose_power()

    # ---- for containers -------------------------------------------------------------------------------

    def tell(self, event: str, container: Container, detail: str = "") -> None:
        self.host.note(f"container {container.name} {event}{detail}")
        for observer in self.observers:
            observer(event, container)

    def exited(self, container: Container) -> None:
        self.tell("exited", container, f" with {container.exit_code}")
        if not container.has_task:
            return
        ended = api.TaskExit(container_id=container.id, id=container.id, exit_status=container.exit_code)
        ended.exited_at.FromNanoseconds(container.exited_unix_ns)
        events = [("/tasks/oom", api.TaskOOM(container_id=container.id))] if container.out_of_memory else []
        events.append(("/tasks/exit", ended))

        def publish() -> None:
            for (topic, event), subscriber in itertools.product(events, self.subscribers):
                subscriber(api.Envelope(topic=topic, event={"value": event.SerializeToString()}))

        self.host.simulation.later(self.random.uniform(*EVENT_S), publish)

    def output(self, container: Container, stream: str, data: bytes) -> None:
        """Goes straight to the log file, with or without a daemon."""
        folder = self.host.config.logs.folder / log_ids.task_of(container.id)
        splitter, now_ns = LineSplitter(stream.removeprefix("std")), self.host.clock.unix_ns()
        folder.mkdir(parents=True, exist_ok=True)
        with (path := log_files.path_of(folder, 1)).open("ab") as file:
            file.write(splitter.feed(data, now_ns) + splitter.finish(now_ns))
        os.utime(path, ns=(now_ns, now_ns))  # garbage collection goes by it
        for reader in self.readers:
            reader(container, stream, data)

    # ---- calls ----------------------------------------------------------------------------------------

    def task(self, request: Any) -> Container:
        container = self.containers.get(request.container_id)
        if container is None or not container.has_task:
            raise NotFound(f"task {request.container_id} not found: not found")
        return container

    def _container(self, container_id: str) -> Container:
        if container_id not in self.containers:
            raise NotFound(f'container "{container_id}": not found')
        return self.containers[container_id]

    def _create(self, request: api.CreateContainerRequest, _lease: str) -> None:
        record = request.container
        asked = self.requests[record.id]
        if record.id in self.containers:
            raise AlreadyExists(f'container "{record.id}": already exists')
        record.created_at.FromNanoseconds(self.host.clock.unix_ns())
        self._records[record.id] = record
        self.containers[record.id] = Container(self, asked, json.loads(record.spec.value)["process"])

    def _get(self, request: api.GetContainerRequest, _lease: str) -> api.GetContainerResponse:
        return api.GetContainerResponse(container=self._records[self._container(request.id).id])

    def _delete(self, request: api.DeleteContainerRequest, _lease: str) -> None:
        container = self._container(request.id)
        if container.has_task:  # real containerd lets it happen, and the process is lost from sight
            self.host.simulation.fail(f"{container} is deleted though it has a task")
        del self.containers[request.id], self._records[request.id]
        self.tell("deleted", container)

    def _create_task(self, request: api.CreateTaskRequest, _lease: str) -> api.CreateTaskResponse:
        container = self._container(request.container_id)
        if container.pid:
            raise AlreadyExists(f"task {container.id}: already exists")
        for mount in (*container.request.mounts, *container.request.files):
            if isinstance(mount, BindMount):
                _check_mount(mount)
        check_program(container.process["args"][0])
        layer = self.images.snapshot(self._records[container.id].snapshot_key)
        if any(each.has_task and each.files is layer.files for each in self.containers.values()):
            self.host.simulation.fail(f"{container} shares its writable layer with another")
        container.files, container.written_unix_ms = layer.files, layer.written_unix_ms
        container.has_task, container.pid = True, next(self._pids)
        self.tell("created", container)
        return api.CreateTaskResponse(pid=container.pid)

    def _start_task(self, request: api.StartRequest, _lease: str) -> api.StartResponse:
        container = self.task(request)
        if container.state != "created":
            raise RuntimeFailure(f"cannot start a {container.state} process")
        container.start()
        return api.StartResponse(pid=container.pid)

    def _kill_task(self, request: api.KillRequest, _lease: str) -> None:
        container = self.task(request)
        if container.state == "stopped":
            raise NotFound("process already finished: not found")
        container.signal(request.signal)

    def _wait_task(self, request: api.WaitRequest, _lease: str) -> api.WaitResponse:
        if (container := self.task(request)).state != "stopped":
            raise TimedOut("the task has not ended")  # at once; a real caller gives up after a moment
        return api.WaitResponse(exit_status=container.exit_code)

    def _list_tasks(self, _request: api.ListTasksRequest, _lease: str) -> api.ListTasksResponse:
        return api.ListTasksResponse(tasks=[_process(each) for each in self.containers.values() if each.has_task])

    def _delete_task(self, request: api.DeleteTaskRequest, _lease: str) -> None:
        container = self.task(request)
        if container.running:
            raise NotPossible("cannot delete a running process")
        container.kill()
        container.has_task = False


def _process(container: Container) -> api.Process:
    process = api.Process(
        id=container.id, pid=container.pid, status=_STATUSES[container.state], exit_status=container.exit_code
    )
    process.exited_at.FromNanoseconds(container.exited_unix_ns)
    return process
