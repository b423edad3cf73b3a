"""Works out which parts of a mounted folder the services see, and which parts other mounts cover. Pure."""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import PurePath, PurePosixPath

from proto.formats.project_folders import is_within
from proto.objects_pb2 import ContainerSpec
from proto.shipped_pb2 import FolderLayout


@dataclass(frozen=True)
class View:
    """Describes one mount of the folder, or of a part of it."""

    service: str
    container: ContainerSpec
    target: str
    part: bytes = b""  # the path within the folder
    added_mounts: Sequence[PurePath] = ()  # paths within the target at which the deploy adds a mount


def layout_of(views: Sequence[View]) -> FolderLayout:
    parts = {(view.service, PurePosixPath(view.target)): view.part for view in views}
    covered = [(view, _covered_in(view, parts)) for view in views]
    mount_points = {path for _, paths in covered for path in paths}

    def is_seen(path: bytes) -> bool:
        return any(
            is_within(view.part, {path}) or (is_within(path, {view.part}) and not is_within(path, paths))
            for view, paths in covered
        )

    return FolderLayout(
        folders=sorted({view.part for view in views} - {b""}),
        mount_points=sorted(mount_points),
        hidden=sorted(path for path in mount_points if not is_seen(path)),
        only_folders=all(view.part for view in views),
    )


def as_bytes(path: PurePath) -> bytes:
    return os.fsencode(path.as_posix())


def _covered_in(view: View, parts: Mapping[tuple[str, PurePosixPath], bytes]) -> set[bytes]:
    """Returns the paths at which this mount shows something else. `parts` has all views, by service and target."""
    own_target = PurePosixPath(view.target)
    targets = {PurePosixPath(mount.target) for mount in view.container.mounts}
    targets |= {PurePosixPath(file.target) for file in view.container.files if file.target}
    targets |= {own_target.joinpath(*path.parts) for path in view.added_mounts}
    paths = {
        target: b"/".join(filter(None, (view.part, as_bytes(target.relative_to(own_target)))))
        for target in targets
        if own_target in target.parents and ".." not in target.parts
    }
    return {path for target, path in paths.items() if parts.get((view.service, target)) != path}
