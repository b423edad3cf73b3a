"""Checks tasks against this host's configuration and the permissions that operators have granted."""

from __future__ import annotations

from copy import deepcopy
from pathlib import Path

from daemon.agent.task_failure import TaskFailure
from daemon.node.host.view import HostView
from daemon.state.permissions import (
    ANY_SCOPE,
    DEVICE,
    LOG_RECEIVER,
    MOUNT,
    HostAccess,
    Requester,
    applies,
    confines,
    denied_access,
    required_access,
)
from proto import objects_pb2 as objects
from proto.rules.addresses import pools_of
from proto.rules.log_receivers import receiver_of
from storage.volumes import AllowedPaths


class HostGuard:
    """Checks permissions before each start of a task, regardless of the leader's own check."""

    def __init__(self, view: HostView, own: objects.HostPermissions) -> None:
        self._view = view
        self._host_permissions = own

    def check(self, task: objects.Task) -> None:
        """Raises TaskFailure if the task asks for something that it is not permitted."""
        permissions = self._permissions()
        requester = Requester.of(task)
        missing = denied_access(
            required_access(task.spec.container), requester, task.node_id, self._host_permissions, permissions
        )
        if missing:
            needed = " or ".join(f"{access.description} (`{access.command(requester)}`)" for access in missing)
            raise TaskFailure(f"this host does not let it {needed}")

    def confined(self, task: objects.Task) -> bool:
        """Returns whether the task gets Fairway's AppArmor profile if it names none."""
        cluster = self._view.cluster
        return Requester.of(task).is_strict or (cluster is not None and confines(cluster))

    def is_isolated(self, task: objects.Task) -> bool:
        """Returns whether the task's tenant is isolated. The leader sends hosts only the isolated tenants."""
        return any(item.tenant.meta.name == task.meta.tenant for _, item in self._view.items_of("tenant"))

    def own_log_receiver(self, task: objects.Task) -> bool:
        """Returns whether the task may send its logs to a log server on this host itself."""
        access = HostAccess(LOG_RECEIVER, str(receiver_of(task.spec.container.logging)))
        return not denied_access(
            [access], Requester.of(task), task.node_id, self._host_permissions, self._permissions()
        )

    def container_spec(self, task: objects.Task) -> objects.ContainerSpec:
        """Returns the task's container spec. In a rehearsal (a practice copy of a cluster), logs stay local."""
        spec = task.spec.container
        cluster = self._view.cluster
        if cluster is None or not cluster.rehearsal:
            return spec
        if (receiver := receiver_of(spec.logging)) is not None and receiver.host:
            spec = deepcopy(spec)
            spec.logging.driver = objects.Logging.DRIVER_FILES
            spec.logging.options.clear()
        return spec

    def closed_to_logs(self, task: objects.Task) -> tuple[str, ...]:
        """Returns the CIDRs in which a log server needs the same permission as one on this host.

        In a strict cluster (one with tighter security defaults) these are the cluster's address pools, because it is
        the host that sends the logs, and the host can reach all tenants' tasks.
        """
        cluster = self._view.cluster
        return pools_of(cluster.network) if cluster is not None and Requester.of(task).is_strict else ()

    def mounts(self, task: objects.Task) -> AllowedPaths:
        """Returns the host paths that the task may mount."""
        paths = self._paths(task, MOUNT)
        return AllowedPaths(
            tuple(path for path, read_only in paths if not read_only),
            tuple(path for path, read_only in paths if read_only),
            configured=task.permission_scope == ANY_SCOPE,
        )

    def devices(self, task: objects.Task) -> tuple[Path, ...]:
        """Returns the host devices that the task may use."""
        return tuple(path for path, _ in self._paths(task, DEVICE))

    def _paths(self, task: objects.Task, kind: objects.Permission.Kind.ValueType) -> list[tuple[Path, bool]]:
        requester = Requester.of(task)
        return [
            (Path(permission.value), permission.read_only)
            for permission in self._permissions()
            if permission.kind == kind and applies(permission, requester, task.node_id)
        ]

    def _permissions(self) -> tuple[objects.Permission, ...]:
        cluster = self._view.cluster
        return tuple(cluster.permissions) if cluster is not None else ()
