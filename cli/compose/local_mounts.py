"""Collects mounts of local paths, such as `./conf:/etc/app`, with their `x-fairway.mounts` settings.

cli/shipping decides whether each becomes a set of uploaded files or a volume. A `Choice` is a setting that overrides
this decision. A `KeyPath` points at a key in the file, and its `refuse` records an error for that key.
"""

from __future__ import annotations

import posixpath
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

from cli.compose.consistency import UNMOUNTED
from cli.compose.model import Model
from cli.compose.tree import format_key_path
from cli.shipping.modes import Choice, LocalMount
from cli.shipping.mounts import unmounted_volumes
from cli.shipping.names import volume_name
from proto import control_pb2, objects_pb2
from spec.kinds import Choice as Word
from spec.kinds import entries
from spec.problems import Diagnostics, KeyPath

_CHOICES = Word({choice.value: choice for choice in Choice})


def collect(app: control_pb2.AppSpec, model: Model, diagnostics: Diagnostics) -> Iterator[LocalMount]:
    """Yields the local mounts of all services, and reports invalid `x-fairway.mounts` entries to `diagnostics`."""
    binds = {(str(path[1]), mount.target): path for path, mount in diagnostics.binds}
    for name, service in model.data["services"].items():
        choices = _choices(service, KeyPath(diagnostics, ("services", name, "x-fairway", "mounts")))
        for index, mount in enumerate(app.services[name].container.mounts):
            choice = choices.pop(mount.target, None)
            path = binds.get((name, mount.target))
            if path is None or mount.kind != objects_pb2.Mount.KIND_BIND:
                if choice is not None:
                    choice[1].refuse("is a volume or tmpfs, not a path on this machine")
                continue
            written_source = model.written.get((*path, "source"), mount.source)
            if (
                written_source.startswith("/")
                and choice is None
                and not Path(mount.source).is_relative_to(model.folder)
            ):
                continue  # a path on the task's host
            place = model.place(path)
            key = f"{place.file}:{place.line}: {format_key_path(path)}"
            explicit_choice = choice[0] if choice is not None else None
            source = Path(mount.source)
            yield LocalMount(name, index, source, written_source, mount.read_only, explicit_choice, key)
        for _, key_path in choices.values():
            key_path.refuse("names a path at which the service mounts nothing")


def remove_unmounted_volumes(
    app: control_pb2.AppSpec, mounts: Sequence[LocalMount], model: Model, diagnostics: Diagnostics
) -> None:
    """Removes the volumes that no service mounts.

    A volume that a deploy may create for one of the local `mounts` stays, but with only its backup schedule.
    """
    folder = Path(model.folder)
    names = {volume_name(mount.path, mount.written, folder, file=file) for mount in mounts for file in (False, True)}
    for name in unmounted_volumes(app):
        key_path = KeyPath(diagnostics, ("volumes", name))
        volume = app.volumes[name]
        if name not in names:
            key_path["x-fairway"]["backup"].warn(f"{UNMOUNTED}; `fairway plan` shows the volumes that stand for paths")
            del app.volumes[name]
        elif volume != (only_schedule := control_pb2.VolumeSpec(backup=volume.backup)):
            key_path.warn("stands for a path, and takes only x-fairway.backup")
            volume.CopyFrom(only_schedule)


def _choices(service: Any, key_path: KeyPath) -> dict[str, tuple[Choice, KeyPath]]:
    """Returns a service's `x-fairway.mounts` settings by mount target."""
    choices = {}
    for target, value in entries(entries(service.get("x-fairway"), key_path).get("mounts"), key_path).items():
        try:
            choices[posixpath.normpath(target)] = _CHOICES.parse(value), key_path[target]
        except ValueError as error:
            key_path[target].refuse(str(error))
    return choices
