"""Keeps a project's data in their volumes when the Compose file mounts a folder above or below an earlier one.

In Docker, `./data` is the same folder whether it is mounted by itself or as a part of `.`.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from cli.shipping.layout import as_bytes
from cli.shipping.modes import LocalMount
from cli.shipping.names import path_of, volume_name
from cli.shipping.seeding import Ask
from proto.shipped_pb2 import ShippedFiles, ShippedTree


@dataclass(frozen=True)
class Deployed:
    """Gives access to an app's volumes in a cluster whose hosts tell project files from data."""

    ask: Ask
    files: Mapping[str, Sequence[ShippedFiles]]  # by volume: what the app mounts it with now
    unmounted: Collection[str] = ()  # volumes that earlier versions of the app have left


def earlier_mounts(
    mounts: Sequence[LocalMount], project: Path, volumes: Collection[str], deployed: Deployed
) -> list[LocalMount]:
    """Returns a mount without a service for each path that is no longer mounted, but whose volume is still needed."""
    in_use = {*volumes} - {*deployed.unmounted}
    own = {mount.path for mount in mounts if mount.written.startswith(".") and mount.path.is_relative_to(project)}
    writable = {mount.path for mount in mounts if mount.path in own and not mount.read_only and mount.choice is None}

    def name_of(folder: Path) -> str:
        return volume_name(folder, ".", project)

    def above() -> Iterator[Path]:
        for path in (path for path in writable if name_of(path) not in volumes):
            parents = (parent for parent in path.parents if parent.is_relative_to(project))
            yield from [parent for parent in parents if name_of(parent) in in_use][:1]

    def holds_data_of(outer: Path, name: str, path: Path) -> bool:
        """After `down`, nothing is mounted. Only the outer volume's record then says which of the two is in use."""
        if deployed.files.get(name) or name_of(outer) not in volumes:
            return True
        answers = deployed.ask(name_of(outer), ShippedTree())
        return any(as_bytes(path.relative_to(outer)) in answer.record.layout.mount_points for answer in answers)

    def below() -> Iterator[Path]:
        for name in sorted(name for name in in_use if not name.rpartition(".")[2].isdecimal()):  # not of slots
            path = path_of(name, project)
            if path is not None and any(holds_data_of(outer, name, path) for outer in writable & {*path.parents}):
                yield path

    holding = {mount.path for mount in mounts if not mount.read_only or mount.choice is not None}
    paths = ({*above()} - holding) | ({*below()} - {mount.path for mount in mounts})
    return [LocalMount("", 0, path, _written(path, project), read_only=True) for path in sorted(paths)]


def _written(path: Path, project: Path) -> str:
    return "." if path == project else f"./{path.relative_to(project).as_posix()}"
