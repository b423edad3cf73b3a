"""Checks that a container may use host devices, and looks up their numbers."""

from __future__ import annotations

import os
import shlex
import stat
from collections.abc import Iterable, Sequence
from pathlib import Path

from proto import objects_pb2
from proto.rules.container_rules import device_problem
from runtime.errors import InvalidRequest
from runtime.model import Device

CONFIGURATION_KEY = "resources.allowed_devices"
DEVICES_MAX = 256  # per container
HOST_DEVICES_MAX = 8192  # per privileged container
_STANDARD_DEVICES = {
    "pts",
    "shm",
    "mqueue",
    "fd",
    "console",
    "ptmx",
    "null",
    "zero",
    "full",
    "random",
    "urandom",
    "tty",
}


def resolve(mappings: Iterable[objects_pb2.DeviceMapping], allowed: Sequence[Path]) -> tuple[Device, ...]:
    """Resolves the mappings to devices, expanding folders.

    Blocks. Raises InvalidRequest if a source is not a device or is outside the `allowed` devices and folders.
    """
    devices: dict[str, Device] = {}
    for mapping in mappings:
        permissions = mapping.permissions or "rwm"
        if problem := device_problem(mapping.source, mapping.target, permissions):
            raise InvalidRequest(f"device {mapping.source}: {problem}")
        resolved = Path(os.path.realpath(mapping.source))
        _check_allowed(mapping.source, resolved, allowed)
        for path, target in _nodes(mapping, resolved):
            _check_allowed(mapping.source, path, allowed)
            device = _device(path, target, permissions)
            if device is not None:
                devices[target] = device
            elif path == resolved:
                raise InvalidRequest(f"device {mapping.source}: there is no such device on this host")
        if len(devices) > DEVICES_MAX:
            raise InvalidRequest(f"device {mapping.source}: more than {DEVICES_MAX} devices for one task")
    return tuple(devices.values())


def of_host() -> tuple[Device, ...]:
    """Returns the devices in /dev for a privileged container, except those that every container has. Blocks."""
    devices = []
    for folder, folders, names in os.walk("/dev"):
        if folder == "/dev":
            folders[:] = [name for name in folders if name not in _STANDARD_DEVICES]
            names = [name for name in names if name not in _STANDARD_DEVICES]
        for name in sorted(names):
            path = Path(folder) / name
            device = None if path.is_symlink() else _device(path, str(path), "rwm")
            if device is not None:
                devices.append(device)
    return tuple(devices[:HOST_DEVICES_MAX])


def _check_allowed(source: str, resolved: Path, allowed: Sequence[Path]) -> None:
    prefixes = [Path(os.path.realpath(prefix)) for prefix in allowed]
    if any(resolved == prefix or prefix in resolved.parents for prefix in prefixes):
        return
    listing = ", ".join(str(prefix) for prefix in allowed) or "nothing"
    raise InvalidRequest(
        f"device {source}: this host allows {listing}; to allow it: `fairway allow device {shlex.quote(source)}`, or "
        f"{CONFIGURATION_KEY} in the host's fairwayd.toml"
    )


def _nodes(mapping: objects_pb2.DeviceMapping, resolved: Path) -> list[tuple[Path, str]]:
    """Returns (host path, container path) for the device, or for each file under a folder."""
    if not resolved.is_dir():
        return [(resolved, mapping.target)]
    target = mapping.target.rstrip("/")
    paths = [Path(folder) / name for folder, _, names in os.walk(resolved) for name in sorted(names)]
    return [
        (path, f"{target}/{path.relative_to(resolved)}") for path in paths[: DEVICES_MAX + 1] if not path.is_symlink()
    ]


def _device(path: Path, target: str, permissions: str) -> Device | None:
    """Describes the device at `path`, or returns None if there is none."""
    try:
        info = path.stat(follow_symlinks=False)
    except OSError:
        return None
    if not (stat.S_ISCHR(info.st_mode) or stat.S_ISBLK(info.st_mode)):
        return None
    kind = "c" if stat.S_ISCHR(info.st_mode) else "b"
    number = info.st_rdev
    mode = stat.S_IMODE(info.st_mode)
    return Device(target, kind, os.major(number), os.minor(number), permissions, mode, info.st_uid, info.st_gid)
