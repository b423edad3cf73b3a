"""Applies the edits of CDI devices to a container's OCI specification.

As in https://github.com/cncf-tags/container-device-interface (pkg/cdi), an edit replaces a variable, device file or
mount with the same name or path, and new hooks run after existing ones.
"""

from __future__ import annotations

import dataclasses
import os
import stat
from collections.abc import Iterable
from pathlib import Path
from typing import Any

from runtime.cdi.model import CdiEdits, CdiHook, CdiMount, CdiNode
from runtime.errors import InvalidRequest
from runtime.model import Device
from runtime.oci.settings import device_nodes, device_rules

_BINDS = frozenset({"bind", "rbind"})
_KINDS = {stat.S_IFCHR: "c", stat.S_IFBLK: "b", stat.S_IFIFO: "p"}
MODE_DEFAULT = 0o666  # runc's default mode for a device file


def with_host_devices(edits: CdiEdits) -> CdiEdits:
    """Completes the device nodes from the host's files. Blocks, and raises InvalidRequest if one is missing."""
    return dataclasses.replace(edits, nodes=tuple(_with_host_device(node) for node in edits.nodes))


def _with_host_device(node: CdiNode) -> CdiNode:
    if node.complete:
        return node
    try:
        info = Path(node.host_path).stat()
    except OSError as error:
        raise InvalidRequest(f"device file {node.host_path} is not there any more: {error.strerror}") from error
    kind = _KINDS.get(stat.S_IFMT(info.st_mode))
    if kind is None or node.kind not in (None, kind):
        raise InvalidRequest(f"{node.host_path} is not the device file that its CDI specification says it is")
    return dataclasses.replace(node, kind=kind, major=os.major(info.st_rdev), minor=os.minor(info.st_rdev))


def apply(oci: dict[str, Any], edits: CdiEdits) -> None:
    """Applies edits returned by `with_host_devices` to `oci` (see runtime/oci/build.py) in place. Does no I/O."""
    process = oci["process"]
    linux = oci["linux"]
    process["env"] = _environment(process["env"], edits.environment)
    user = process["user"]
    devices = tuple(_device(node, user["uid"], user["gid"]) for node in edits.nodes)
    if devices:
        by_target = {device.target: device for device in devices}  # a spec and its device may list the same file
        other_devices = [device for device in linux.get("devices", []) if device["path"] not in by_target]
        linux["devices"] = other_devices + device_nodes(tuple(by_target.values()))
        allowed_devices = tuple(device for device in by_target.values() if device.permissions and device.kind != "p")
        linux["resources"]["devices"] += device_rules(allowed_devices)
    if edits.mounts:
        oci["mounts"] = _mounts(oci["mounts"], edits.mounts)
    for hook in edits.hooks:
        oci.setdefault("hooks", {}).setdefault(hook.name, []).append(_hook(hook))
    user["additionalGids"] += [group for group in edits.groups if group not in user["additionalGids"]]


def _environment(lines: Iterable[str], added: Iterable[str]) -> list[str]:
    variables = dict(line.split("=", 1) for line in lines)
    variables |= dict(line.split("=", 1) for line in added)
    return [f"{name}={value}" for name, value in variables.items()]


def _device(node: CdiNode, uid: int, gid: int) -> Device:
    return Device(
        target=node.path,
        kind=node.kind or "c",
        major=node.major or 0,
        minor=node.minor or 0,
        permissions=node.permissions,
        mode=stat.S_IMODE(node.mode) if node.mode is not None else MODE_DEFAULT,
        uid=uid if node.uid is None else node.uid,
        gid=gid if node.gid is None else node.gid,
    )


def _mounts(existing: Iterable[dict[str, Any]], added: Iterable[CdiMount]) -> list[dict[str, Any]]:
    """Merges the mounts, with parents before the mounts nested in them."""
    new_mounts = {mount.container_path: _mount(mount) for mount in added}
    remaining_mounts = [mount for mount in existing if mount["destination"] not in new_mounts]
    return sorted(
        [*remaining_mounts, *new_mounts.values()], key=lambda mount: os.path.normpath(mount["destination"]).count("/")
    )


def _mount(mount: CdiMount) -> dict[str, Any]:
    options = list(mount.options)
    if mount.kind in ("", "bind") and not _BINDS.intersection(options):
        options.append("rbind")
    return {
        "destination": mount.container_path,
        "source": mount.host_path,
        "type": mount.kind or "bind",
        "options": options,
    }


def _hook(hook: CdiHook) -> dict[str, Any]:
    oci_hook: dict[str, Any] = {"path": hook.path}
    if hook.arguments:
        oci_hook["args"] = list(hook.arguments)
    if hook.environment:
        oci_hook["env"] = list(hook.environment)
    if hook.timeout_s:
        oci_hook["timeout"] = hook.timeout_s
    return oci_hook
