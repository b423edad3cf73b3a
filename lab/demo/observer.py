"""Reads the demo cluster's nodes, services and tasks through the public API."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

import grpc

from lab.layout import LabError
from proto import control_pb2, control_pb2_grpc, objects_pb2

_POLL_SECONDS = 0.1
_CALL_TIMEOUT_SECONDS = 5.0


@dataclass(frozen=True)
class TaskView:
    """Describes a task that has not ended."""

    task_id: str
    name: str
    service: str
    address: str
    host: str  # empty while the task waits for a host
    ready: bool
    state_text: str  # the state and its reason


@dataclass(frozen=True)
class ClusterState:
    tasks: list[TaskView]
    replica_counts: dict[str, int]  # service -> replicas
    hosts: dict[str, bool]  # name -> ready

    def on_host(self, host: str) -> list[TaskView]:
        return [task for task in self.tasks if task.host == host]

    def of_service(self, service: str) -> list[TaskView]:
        return [task for task in self.tasks if task.service == service]

    def complete(self, without_host: str = "") -> bool:
        """Returns whether every service has all its replicas ready, not counting those on `without_host`."""
        return bool(self.replica_counts) and all(
            sum(task.ready and task.host != without_host for task in self.of_service(service)) >= count
            for service, count in self.replica_counts.items()
        )


def _state_text(status: objects_pb2.TaskStatus) -> str:
    """Formats the state and message, such as "pending no host has 8 GiB of memory"."""
    state = objects_pb2.TaskState.Name(status.state).removeprefix("TASK_STATE_").lower()
    return f"{state} {status.message}".strip()


@contextlib.contextmanager
def _as_lab_errors() -> Iterator[None]:
    try:
        yield
    except grpc.RpcError as error:
        details = getattr(error, "details", None)
        raise LabError((details() if callable(details) else "") or str(error)) from error


class Observer:
    """Queries one host's daemon. Close it when done."""

    def __init__(self, socket: Path, app: str) -> None:
        self._channel = grpc.insecure_channel(f"unix:{socket}")
        self._control = control_pb2_grpc.ControlStub(self._channel)
        self._app = app

    def close(self) -> None:
        self._channel.close()

    @_as_lab_errors()
    def read_state(self) -> ClusterState:
        """Returns the cluster's state. Raises LabError if it cannot answer, as without a leader."""
        reply = self._control.ListTasks(control_pb2.ListTasksRequest(app=self._app), timeout=_CALL_TIMEOUT_SECONDS)
        nodes = self._control.ListNodes(control_pb2.ListNodesRequest(), timeout=_CALL_TIMEOUT_SECONDS).nodes
        names = {view.node.meta.id: view.node.meta.name for view in nodes}
        tasks = [
            TaskView(
                task_id=task.meta.id,
                name=task.meta.name,
                service=task.service,
                address=task.address,
                host=names.get(task.node_id, ""),
                ready=task.status.ready and task.desired == objects_pb2.DESIRED_STATE_RUNNING,
                state_text=_state_text(task.status),
            )
            for task in reply.tasks
        ]
        replicas = {service.meta.name: service.spec.replicas for service in reply.services}
        ready = {view.node.meta.name: view.node.state == objects_pb2.NODE_STATE_READY for view in nodes}
        return ClusterState(tasks, replicas, ready)

    @_as_lab_errors()
    def leader(self) -> str:
        """Returns the leader's name, or "" if unknown."""
        reply = self._control.GetCluster(control_pb2.GetClusterRequest(), timeout=_CALL_TIMEOUT_SECONDS)
        return next((node.meta.name for node in reply.nodes if node.meta.id == reply.leader_id), "")

    @_as_lab_errors()
    def vips(self) -> dict[str, str]:
        """Maps service names to their virtual addresses."""
        reply = self._control.ListServices(
            control_pb2.ListServicesRequest(app=self._app), timeout=_CALL_TIMEOUT_SECONDS
        )
        return {view.service.meta.name: view.service.vip for view in reply.services}

    def wait(
        self, condition: Callable[[ClusterState], bool], what: str, timeout_seconds: float
    ) -> tuple[ClusterState, float]:
        """Polls until `condition` holds, and returns the state and elapsed seconds. Raises LabError on timeout."""
        start_time = time.monotonic()
        last_status = "the cluster did not answer"
        while time.monotonic() - start_time < timeout_seconds:
            try:
                state = self.read_state()
            except LabError as error:
                last_status = str(error)
            else:
                if condition(state):
                    return state, time.monotonic() - start_time
                unready = [f"{task.name}: {task.state_text}" for task in state.tasks if not task.ready]
                last_status = "; ".join(unready) or f"hosts ready: {state.hosts}"
            time.sleep(_POLL_SECONDS)
        raise LabError(f"{what}: not within {timeout_seconds:.0f} s. Seen last: {last_status}")
