"""Devices of hosts, and requests for them."""

from __future__ import annotations

from proto import objects_pb2 as objects

GPU, FUSE = "nvidia.com/gpu", "example.com/fuse"
Request = objects.DeviceRequest


def device(kind: str, name: str, *units: str, tasks_max: int = 1, **properties: str) -> objects.HostDevice:
    """`tasks_max` 0: any number of tasks."""
    return objects.HostDevice(
        kind=kind,
        name=name,
        units=units or [f"{kind}={name}"],
        shared=tasks_max != 1,
        tasks_max=tasks_max if tasks_max > 1 else 0,
        properties=properties,
    )
