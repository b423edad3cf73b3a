"""Fills a volume from a tar archive: beside its data, and then in its place, so that it is all there or nothing."""

from __future__ import annotations

import errno
import os
from contextlib import suppress
from pathlib import Path

from proto.formats.tar_in import Incoming, Unpacking
from proto.process import durable
from proto.process.umask import usual_umask
from proto.rules.copy_rules import CopyRefused
from storage import population
from storage.beneath import RENAME_EXCHANGE, opened_top, rename_with
from storage.errors import InvalidMount, NoSpace, NotFound, StorageFailure
from storage.mount_sources import checked_folder, checked_source
from storage.trees import is_empty, remove_tree, unpack_folder

BESIDE = ".data.importing"
_ROOT, _OLD = "data", "old"


def make_beside(path: Path) -> Path:
    """Makes room beside the data at `path`; blocking. Returns where the folder with the new data must be created."""
    population.finish(path)
    clean_up(path)
    _beside(path).mkdir(mode=0o700)
    return _beside(path) / _ROOT


@usual_umask()
def unpack_beside(path: Path, incoming: Incoming) -> Unpacking:
    """Unpacks an archive of a folder beside the volume's data at `path`, with all that describes its files; blocking.
    Raises StorageFailure, and then nothing of it is left."""
    beside = make_beside(path).parent
    try:
        unpacking = unpack_folder(incoming, beside, _ROOT)
        with suppress(FileExistsError):
            (beside / _ROOT).mkdir(mode=0o755)  # of an archive without entries
        try:
            checked_folder(beside / _ROOT)
        except InvalidMount:
            raise CopyRefused("the archive's top entry is not a folder; pack one with `tar -C FOLDER -c .`") from None
        durable.sync_tree(beside)
    except BaseException as error:
        remove_tree(beside)
        if isinstance(error, CopyRefused):
            raise InvalidMount(str(error)) from error
        if isinstance(error, OSError) and error.errno in (errno.ENOSPC, errno.EDQUOT):
            raise NoSpace(f"no space is left for {error.filename or 'the archive'}") from error
        if isinstance(error, OSError):
            raise StorageFailure(f"{error.filename or 'the archive'}: {error.strerror or error}") from error
        raise
    return unpacking


def put_in_place(path: Path, replace: bool) -> None:
    """What was unpacked becomes the volume's data. It does not wait for the disk: `commit` does. Raises StorageFailure
    where there is data that must not be replaced."""
    if replace:
        with opened_top(_beside(path)) as beside, opened_top(path.parent.resolve()) as folder:
            info = os.stat(_ROOT, dir_fd=beside, follow_symlinks=False)
            if rename_with(RENAME_EXCHANGE, beside, _ROOT.encode(), folder, os.fsencode(path.name)):
                os.utime(path, ns=(info.st_atime_ns, info.st_mtime_ns), follow_symlinks=False)  # xfs has changed it
                return
        path.rename(_beside(path) / _OLD)
    try:
        (_beside(path) / _ROOT).rename(path)  # onto an empty folder: rename(2) replaces it
    except OSError as error:
        if error.errno in (errno.ENOTEMPTY, errno.EEXIST):
            raise StorageFailure("it holds data") from None
        raise


def commit(path: Path) -> None:
    """Makes `put_in_place` durable, before the old data are deleted; blocking."""
    for folder in (path.parent, _beside(path), path):
        durable.sync(folder)


def recover(path: Path) -> None:
    """Puts the old data back where an import was interrupted between its two renames; blocking."""
    if not os.path.lexists(path):
        with suppress(InvalidMount, NotFound):
            durable.rename(checked_source(path.parent, BESIDE, _OLD).path, path)


def clean_up(path: Path) -> None:
    """Removes what an import has left beside the data at `path`; blocking."""
    recover(path)
    remove_tree(_beside(path))


def holds_data(path: Path) -> bool:
    return not is_empty(path)


def _beside(path: Path) -> Path:
    return path.with_name(BESIDE)
