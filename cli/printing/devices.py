"""Formats the devices of hosts and services for `host show` and `show`."""

from __future__ import annotations

from collections.abc import Iterable

from proto import objects_pb2
from proto.rules.device_rules import format_device_request
from spec.formatting import in_tenant

HEADINGS = ("DEVICE", "SHARED", "PROPERTIES", "HELD BY")


def rows(node: objects_pb2.Node, tasks: Iterable[objects_pb2.Task]) -> list[tuple[str, str, str, str]]:
    """Returns a row for each of the host's devices, then for each missing device that is still assigned to a task.

    A device's `units` are its physical parts. Devices that share a unit are the same hardware, and show the same tasks.
    """
    task_names_by_unit: dict[str, list[str]] = {}
    missing_devices: dict[str, list[str]] = {}
    present_devices = {(device.kind, device.name) for device in node.description.devices}
    for task in tasks:
        if task.node_id == node.meta.id and task.address:  # a task has its devices for as long as its IP address
            name = in_tenant(f"{task.app}/{task.meta.name}", task.meta.tenant)
            for assigned_device in task.devices:
                for unit in assigned_device.units:
                    task_names_by_unit.setdefault(unit, []).append(name)
                if (assigned_device.kind, assigned_device.name) not in present_devices:
                    missing_devices.setdefault(f"{assigned_device.kind}={assigned_device.name}", []).append(name)
    present_rows = [
        (
            f"{device.kind}={device.name}",
            _format_sharing(device),
            ", ".join(f"{name}={value}" for name, value in sorted(device.properties.items())),
            ", ".join(dict.fromkeys(name for unit in device.units for name in task_names_by_unit.get(unit, ()))),
        )
        for device in node.description.devices
    ]
    return present_rows + [
        (name, "gone", "", ", ".join(task_names)) for name, task_names in sorted(missing_devices.items())
    ]


def format_requested_devices(resources: objects_pb2.Resources) -> str:
    """Formats the requested devices, such as "2 nvidia.com/gpu, example.com/fuse=fuse"."""
    return ", ".join(format_device_request(request) for request in resources.devices)


def _format_sharing(device: objects_pb2.HostDevice) -> str:
    if not device.shared:
        return "no"
    return f"by {device.tasks_max}" if device.tasks_max else "yes"
