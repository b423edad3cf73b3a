"""Fills a new volume with the files that a service had at its mount point before it had that volume.

They come from a volume at or above the mount point, or else from a saved writable layer, which is applied to the
image's files. Volumes below the mount point are added. The sources are only read. All functions block.
"""

from __future__ import annotations

import contextlib
import os
import posixpath
import shutil
import stat
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from spec.volumes.anonymous import LAYER_TARGET, is_within
from storage import erase, initial_files, population
from storage.beneath import opened_folder, opened_top

_PART = f"{population.FILLING}-part"  # beside the volume's folder: the copy of one source
# How overlayfs marks changes in a layer: https://docs.kernel.org/filesystems/overlayfs.html
_OVERLAY_ATTRIBUTES = "trusted.overlay."
_OPAQUE = f"{_OVERLAY_ATTRIBUTES}opaque"


@dataclass(frozen=True)
class Source:
    data: Path
    target: str  # where the service had it; LAYER_TARGET for a saved writable layer


def fill(volume_path: Path, target: str, sources: Sequence[Source], image_root: Path) -> bool:
    """Fills an empty volume, like `population.populate`. Returns False if no source has files for it."""
    written = (source for source in sources if not initial_files.is_unwritten(source.data))
    sources = sorted((source for source in written if _has_files_for(source, target)), key=lambda source: source.target)
    part = volume_path.with_name(_PART)

    def assemble(copy: Path) -> None:
        is_in_volume = any(source.target != LAYER_TARGET and is_within(target, source.target) for source in sources)
        if not is_in_volume and (image_folder := population.folder_in_root(image_root, target)) is not None:
            population.copy_folder(image_folder, copy)
        for source in sources:
            erase.scratch(part)
            with _opened(source, target) as folder:
                population.copy_folder(Path(f"/proc/self/fd/{folder}"), part)
            if source.target == LAYER_TARGET:
                _apply_layer(part, copy)
            else:
                _put(part, copy, _parts(source.target, target))
        os.sync()  # the renames, in any number of folders

    try:
        return bool(sources) and population.fill_with(volume_path, assemble)
    finally:
        erase.scratch(part)


def _parts(path: str, top: str) -> list[str]:
    """Returns the names that lead from `top` down to `path`; none if it is not below `top`."""
    return posixpath.relpath(path, top).split("/") if path != top and is_within(path, top) else []


@contextlib.contextmanager
def _opened(source: Source, target: str) -> Iterator[int]:
    """Yields the source's folder that belongs into the new volume. Does not follow links, which a task controls."""
    with (
        opened_top(source.data) as top,
        opened_folder(top, [*map(os.fsencode, _parts(target, source.target))]) as folder,
    ):
        yield folder


def _has_files_for(source: Source, target: str) -> bool:
    with contextlib.suppress(FileNotFoundError, NotADirectoryError), _opened(source, target):
        return True
    return False


def _put(part: Path, copy: Path, names: Sequence[str]) -> None:
    """Moves a folder into the copy, in place of whatever the image or the layer has there."""
    for name in names:
        if not _is_folder(copy):
            erase.scratch(copy)
            copy.mkdir()
            _take_status(part, copy)
        copy /= name
    erase.scratch(copy)
    part.rename(copy)


def _apply_layer(layer: Path, copy: Path) -> None:
    """Moves a layer's files into the copy, and removes those that the task had deleted."""
    pending = [(layer, copy)]
    while pending:
        source, target = pending.pop()
        if not _is_folder(target) or _OPAQUE in os.listxattr(source):
            erase.scratch(target)
            target.mkdir()
        _take_status(source, target)
        for path in [*source.iterdir()]:
            info = path.lstat()
            if stat.S_ISDIR(info.st_mode):
                pending.append((path, target / path.name))
                continue
            erase.scratch(target / path.name)
            if not (stat.S_ISCHR(info.st_mode) and info.st_rdev == 0):  # a whiteout marks a deleted file
                _drop_overlay_attributes(path.rename(target / path.name))


def _is_folder(path: Path) -> bool:
    return not path.is_symlink() and path.is_dir()


def _take_status(source: Path, folder: Path) -> None:
    info = source.lstat()
    os.chown(folder, info.st_uid, info.st_gid)
    shutil.copystat(source, folder)
    _drop_overlay_attributes(folder)


def _drop_overlay_attributes(path: Path) -> None:
    for name in os.listxattr(path, follow_symlinks=False):
        if name.startswith(_OVERLAY_ATTRIBUTES):
            os.removexattr(path, name, follow_symlinks=False)
