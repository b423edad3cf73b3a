"""Converts volumes with `driver_opts` to bind, tmpfs or network mounts. Fairway does not manage their data.

Every service that uses such a volume mounts the same source on whichever host it runs.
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

BIND = "bind"
TMPFS = "tmpfs"
_KEYS = ("type", "o", "device")


def mount_of(driver_options: Mapping[str, str]) -> objects.Mount:
    """Returns the mount that `driver_opts` describe, without a target. Raises ValueError."""
    for key in sorted(driver_options.keys() - {*_KEYS}):
        raise ValueError(f"has {key!r}, which is not {one_of(_KEYS)}")
    kind = driver_options.get("type", "")
    device = driver_options.get("device", "")
    options = [part.strip() for part in driver_options.get("o", "").split(",") if part.strip()]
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


def volume_options_problem(driver_options: Mapping[str, str]) -> str:
    """Returns why `driver_opts` are invalid, or "".

    Empty options are valid, and mean that Fairway manages the volume.
    """
    try:
        if driver_options:
            mount_of(driver_options)
    except ValueError as error:
        return str(error)
    return ""


def settle_volume_options(app: control.AppSpec, at: KeyPath) -> control.AppSpec:
    """Returns a copy of the app with its `driver_opts` volumes replaced by mounts, or the app itself if it has none.

    Volumes with invalid options are not replaced. Invalid uses are reported under `at`, the root of the file.
    """
    replacements = {
        name: mount_of(volume.driver_options)
        for name, volume in sorted(app.volumes.items())
        if volume.driver_options and not volume.external and not volume_options_problem(volume.driver_options)
    }
    if not replacements:
        return app
    converted_app = deepcopy(app)
    use_counts = dict.fromkeys(replacements, 0)
    for service in sorted(converted_app.services):
        for index, mount in enumerate(converted_app.services[service].container.mounts):
            if mount.kind != objects.Mount.KIND_VOLUME or mount.source not in replacements:
                continue
            use_counts[mount.source] += 1
            in_memory = replacements[mount.source].kind == objects.Mount.KIND_TMPFS
            if in_memory and mount.subpath:
                at["services"][service]["volumes"][index].refuse("has a subpath, but a tmpfs starts empty")
            _replace(mount, replacements[mount.source])
    for name, mount in replacements.items():
        if mount.kind == objects.Mount.KIND_TMPFS and use_counts[name] > 1:
            at["volumes"][name].refuse("is a tmpfs, which cannot be shared; mount a tmpfs in each service")
        del converted_app.volumes[name]
    return converted_app


def _replace(mount: objects.Mount, replacement: objects.Mount) -> None:
    target = mount.target
    subpath = mount.subpath
    read_only = mount.read_only or replacement.read_only
    mount.CopyFrom(replacement)
    mount.target = target
    mount.read_only = read_only
    if subpath and replacement.source:
        mount.source = f"{replacement.source.rstrip('/')}/{subpath}"
        if (source := read_options(replacement.source, replacement.options).source) != replacement.source:
            mount.options[:] = with_option(replacement.options, f"source={source.rstrip('/')}/{subpath}")
