"""`driver_opts` of a volume that is no folder of Fairway's: a folder of hosts, memory, or a file system elsewhere.

Each service that has such a volume mounts the same thing on whichever host it runs.
"""

from __future__ import annotations

from collections.abc import Mapping
from copy import deepcopy

from proto import control_pb2 as control
from proto import objects_pb2 as objects
from proto.rules.container_rules import REMOTE_FILE_SYSTEMS
from spec.kinds import one_of
from spec.problems import KeyPath
from spec.volumes.mounts import tmpfs_option
from spec.volumes.remote_options import read_options, shown_options, text_problem, with_option
from spec.volumes.remotes import remote_problem

BIND, TMPFS = "bind", "tmpfs"
_KEYS = ("type", "o", "device")


def mount_of(said: Mapping[str, str]) -> objects.Mount:
    """What is mounted, still without its target. Raises ValueError."""
    for key in sorted(said.keys() - {*_KEYS}):
        raise ValueError(f"has {key!r}, which is not {one_of(_KEYS)}")
    kind, device = said.get("type", ""), said.get("device", "")
    options = [each.strip() for each in said.get("o", "").split(",") if each.strip()]
    if kind in ("", "none", "bind") and {"bind", "rbind"} & set(options):
        kind = BIND
    if kind not in (BIND, TMPFS, *REMOTE_FILE_SYSTEMS):
        raise ValueError(
            f"has the type {kind or 'none'!r} with o={','.join(shown_options(options))!r}; "
            f"Fairway mounts none with o=bind, {TMPFS}, {one_of(REMOTE_FILE_SYSTEMS)}"
        )
    if not device:
        raise ValueError("needs device")
    if ".." in device.split("/") or (kind == BIND and not device.startswith("/")):
        raise ValueError(f"has the device {device!r}, which is not an absolute path without '..'")
    if problem := text_problem(options):
        raise ValueError(f"has in o: {problem}")
    if kind == BIND:
        return objects.Mount(kind=objects.Mount.KIND_BIND, source=device, read_only="ro" in options)
    if kind == TMPFS:
        mount = objects.Mount(kind=objects.Mount.KIND_TMPFS)
        for option in options:
            tmpfs_option(mount, option)
        return mount
    mount = objects.Mount(
        kind=objects.Mount.KIND_REMOTE,
        file_system=kind,
        source=device,
        options=options,
        read_only="ro" in read_options(device, options).flags,
    )
    if problem := remote_problem(mount):
        raise ValueError(problem)
    return mount


def volume_options_problem(said: Mapping[str, str]) -> str:
    """Empty where `said` is nothing, too: then the volume is a folder of Fairway's."""
    try:
        if said:
            mount_of(said)
    except ValueError as error:
        return str(error)
    return ""


def settle_volume_options(app: control.AppSpec, at: KeyPath) -> control.AppSpec:
    """The app with mounts in place of such volumes; itself where it has none. Those whose options are wrong stay.

    What is wrong with the use of one is refused at `at`, the top of the file."""
    found = {
        name: mount_of(volume.driver_options)
        for name, volume in sorted(app.volumes.items())
        if volume.driver_options and not volume.external and not volume_options_problem(volume.driver_options)
    }
    if not found:
        return app
    settled = deepcopy(app)
    users = dict.fromkeys(found, 0)
    for service in sorted(settled.services):
        for index, mount in enumerate(settled.services[service].container.mounts):
            if mount.kind != objects.Mount.KIND_VOLUME or mount.source not in found:
                continue
            users[mount.source] += 1
            in_memory = found[mount.source].kind == objects.Mount.KIND_TMPFS
            if in_memory and mount.subpath:
                at["services"][service]["volumes"][index].refuse("has a subpath, but a tmpfs starts empty")
            _replace(mount, found[mount.source])
    for name, mount in found.items():
        if mount.kind == objects.Mount.KIND_TMPFS and users[name] > 1:
            at["volumes"][name].refuse("is a tmpfs, which cannot be shared; mount a tmpfs in each service")
        del settled.volumes[name]
    return settled


def _replace(mount: objects.Mount, other: objects.Mount) -> None:
    target, subpath, read_only = mount.target, mount.subpath, mount.read_only or other.read_only
    mount.CopyFrom(other)
    mount.target, mount.read_only = target, read_only
    if subpath and other.source:
        mount.source = f"{other.source.rstrip('/')}/{subpath}"
        if (source := read_options(other.source, other.options).source) != other.source:
            mount.options[:] = with_option(other.options, f"source={source.rstrip('/')}/{subpath}")
