"""Describes a host's CDI devices to the cluster. Does no I/O.

CDI gives one device several names ("0", "GPU-8f6e...", "all") without marking them as aliases, so tasks are allocated
*units*. Devices with the same device files are one unit. A device whose files include all those of another device of
its kind contains that device's units. A partial overlap, such as the control files of NVIDIA's MIG, is ignored. A
device without device files is a unit identified by its name.
"""

from __future__ import annotations

import hashlib
from collections.abc import Collection, Iterable, Mapping

from proto import devices_pb2
from proto.rules.device_rules import SHARED_ANNOTATION
from runtime.cdi.model import CdiDevice

UNIT_CHARACTERS_MAX = 128
PROPERTIES_MAX = 16  # reported per device
PROPERTY_CHARACTERS_MAX = 256
REPORTED_BYTES_MAX = 256 << 10  # for all devices together, since many messages include them in the host's description
TASKS_MAX = 10_000


def host_devices(
    devices: Iterable[CdiDevice], shared: Collection[str] = ()
) -> tuple[list[devices_pb2.HostDevice], list[str]]:
    """Returns the devices, sorted by kind, and any problems with them.

    `shared` lists the kinds and full names that the host's configuration lets tasks share.
    """
    reported_devices: list[devices_pb2.HostDevice] = []
    problems: list[str] = []
    total_bytes = 0
    by_kind: dict[str, list[CdiDevice]] = {}
    for device in devices:
        by_kind.setdefault(device.kind, []).append(device)
    for kind, devices_of_kind in sorted(by_kind.items()):
        units = _units(devices_of_kind)
        for device in devices_of_kind:
            host_device = devices_pb2.HostDevice(kind=kind, name=device.name, units=units[device.name])
            mode = device.annotations.get(SHARED_ANNOTATION)
            if mode is not None and not _apply_sharing(host_device, mode):
                problems.append(
                    f"{device.full_name} has the annotation {SHARED_ANNOTATION}: {mode[:60]!r}, which is neither true, "
                    f"false nor a number of tasks from 1 to {TASKS_MAX}: it is not shared"
                )
            if mode is None and (kind in shared or device.full_name in shared):
                host_device.shared = True
            host_device.properties.update(_properties(device.annotations))
            total_bytes += host_device.ByteSize()
            if total_bytes > REPORTED_BYTES_MAX:
                problems.append(f"{device.full_name} and what comes after it is left out: too much is said of devices")
                return reported_devices, problems
            reported_devices.append(host_device)
    return reported_devices, problems


def _apply_sharing(host_device: devices_pb2.HostDevice, annotation: str) -> bool:
    """Applies the sharing annotation. Returns False if it is invalid."""
    if annotation.isascii() and annotation.isdigit() and 1 <= int(annotation) <= TASKS_MAX:
        host_device.tasks_max = int(annotation)
        host_device.shared = host_device.tasks_max > 1
        return True
    host_device.shared = annotation == "true"
    return annotation in ("true", "false")


def _properties(annotations: Mapping[str, str]) -> dict[str, str]:
    names = sorted(name for name in annotations if name != SHARED_ANNOTATION)
    short_names = [name for name in names if max(len(name), len(annotations[name])) <= PROPERTY_CHARACTERS_MAX]
    return {name: annotations[name] for name in short_names[:PROPERTIES_MAX]}


def _units(devices: Iterable[CdiDevice]) -> dict[str, list[str]]:
    """Maps each device's name to its units. The devices must be of one kind."""
    files = {device.name: frozenset(node.host_path for node in device.edits.nodes) for device in devices}
    file_sets = sorted({paths for paths in files.values() if paths}, key=len)
    minimal_sets: list[frozenset[str]] = []  # the sets that contain no other set
    for paths in file_sets:
        if not any(smaller < paths for smaller in minimal_sets):
            minimal_sets.append(paths)
    kind = next((device.kind for device in devices), "")
    return {
        name: sorted(_unit_name(paths) for paths in minimal_sets if paths <= device_files)
        if device_files
        else [f"{kind}={name}"]
        for name, device_files in files.items()
    }


def _unit_name(files: Collection[str]) -> str:
    name = "+".join(sorted(files))
    if len(name) <= UNIT_CHARACTERS_MAX:
        return name
    return f"{name[: UNIT_CHARACTERS_MAX - 17]}#{hashlib.sha256(name.encode()).hexdigest()[:16]}"
