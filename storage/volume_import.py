"""Fills a volume from a tar archive atomically, by unpacking beside its data and then swapping the two.

`path` is the volume's data folder. A *note* is the metadata file with which replaced data are moved to the trash.
"""

from __future__ import annotations

import errno
import itertools
import os
import stat
from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path

from proto.formats.tar_in import Incoming, Unpacking
from proto.process import durable
from proto.process.umask import usual_umask
from proto.rules.copy_rules import CopyRefused
from proto.storage_pb2 import FoundVolume
from storage import erase, initial_files, population, project_record, trash
from storage.beneath import RENAME_EXCHANGE, RENAME_NOREPLACE, exchange, opened_folder, opened_top, rename_with
from storage.errors import InvalidMount, NoSpace, NotFound, StorageFailure
from storage.mount_sources import checked_folder, checked_source
from storage.sqlite import pairing
from storage.trees import has_files, is_empty, unpack_folder

STAGING_NAME = ".data.importing"
_ROOT = "data"
_OLD = "old"


def make_beside(path: Path) -> Path:
    """Creates a staging folder beside `path`, and returns the path in it for the new data. Blocking."""
    population.finish(path)
    clean_up(path)
    _staging_path(path).mkdir(mode=0o700)
    return _staging_path(path) / _ROOT


def unpacked(path: Path) -> Path:
    """Returns the folder of the new data, until they are put in place."""
    return _staging_path(path) / _ROOT


def make_top(path: Path) -> None:
    """Creates the folder for the new data unless it exists, with the owner and mode of the one at `path`; blocking."""
    with suppress(FileExistsError):
        (new_root := _staging_path(path) / _ROOT).mkdir()
        info = path.lstat()
        os.chown(new_root, info.st_uid, info.st_gid)
        new_root.chmod(stat.S_IMODE(info.st_mode))


def add_file(file: Path, folder: Path) -> None:
    """Moves a file into a folder that no task uses, as NAME.1 and so on if its name is taken. Blocking."""
    names = itertools.chain([file.name], (f"{file.name}.{number}" for number in itertools.count(1)))
    file.rename(next(folder / name for name in names if not os.path.lexists(folder / name)))


@usual_umask()
def unpack_beside(path: Path, incoming: Incoming, before_file: Callable[[int], None] | None = None) -> Unpacking:
    """Unpacks a folder's archive beside the volume's data at `path`, with all file metadata. Blocking.

    On failure, removes what it unpacked and raises StorageFailure.
    """
    staging = make_beside(path).parent
    try:
        unpacking = unpack_folder(incoming, staging, _ROOT, before_file=before_file)
        with suppress(FileExistsError):
            (staging / _ROOT).mkdir(mode=0o755)  # an empty archive has not created it
        try:
            checked_folder(staging / _ROOT)
        except InvalidMount:
            raise CopyRefused("the archive's top entry is not a folder; pack one with `tar -C FOLDER -c .`") from None
        durable.sync_tree(staging)
    except BaseException as error:
        erase.scratch(staging)
        if isinstance(error, CopyRefused):
            raise InvalidMount(str(error)) from error
        if isinstance(error, OSError) and error.errno in (errno.ENOSPC, errno.EDQUOT):
            raise NoSpace(f"no space is left for {error.filename or 'the archive'}") from error
        if isinstance(error, OSError):
            raise StorageFailure(f"{error.filename or 'the archive'}: {error.strerror or error}") from error
        raise
    return unpacking


def keep_replaced(path: Path, note: FoundVolume) -> bool:
    """Makes `clean_up` move the old data to the trash, even after a power cut, and returns whether there are any.

    `note` describes the trash entry. Call this before the new data are put in place. Blocking.
    """
    relative = note.trash.path
    if not (_inode(path, relative) if relative else holds_data(path)):
        return False
    note.trash.new_inode = _inode(_staging_path(path) / _ROOT, relative)
    trash.write_note(_staging_path(path), note)
    return True


def put_in_place(path: Path, replace: bool) -> None:
    """Makes the unpacked files the volume's data. They are durable only after `commit`.

    Raises StorageFailure if the volume has data and `replace` is not set.
    """
    if replace:
        with opened_top(_staging_path(path)) as staging, opened_top(path.parent.resolve()) as folder:
            info = os.stat(_ROOT, dir_fd=staging, follow_symlinks=False)
            if rename_with(RENAME_EXCHANGE, staging, _ROOT.encode(), folder, os.fsencode(path.name)):
                os.utime(path, ns=(info.st_atime_ns, info.st_mtime_ns), follow_symlinks=False)  # xfs has changed it
                return
        path.rename(_staging_path(path) / _OLD)
    try:
        (_staging_path(path) / _ROOT).rename(path)  # onto an empty folder: rename(2) replaces it
    except OSError as error:
        if error.errno in (errno.ENOTEMPTY, errno.EEXIST):
            raise StorageFailure("it holds data") from None
        raise


def put_path_in_place(path: Path, relative: str, replace: bool) -> int:
    """Moves one unpacked file or folder into the volume's data, which tasks may be using. Blocking.

    Without `replace`, a folder gets only the files that it lacks. Returns the number of existing entries that were
    skipped. Raises StorageFailure or OSError.
    """
    names = [*map(os.fsencode, relative.split("/"))]
    if not _inode(_staging_path(path) / _ROOT, relative):
        raise NotFound(f"the backup has no {relative}")
    with ExitStack() as stack:
        new, old = (stack.enter_context(opened_top(folder)) for folder in (_staging_path(path) / _ROOT, path))
        while len(names) > 1 and _exists(old, names[0]):
            try:
                new, old = (stack.enter_context(opened_folder(folder, names[:1])) for folder in (new, old))
            except NotADirectoryError:
                raise InvalidMount(f"{os.fsdecode(names[0])} is no longer a folder in the volume") from None
            del names[0]
        name = names[0]
        if replace and _exists(old, name):
            exchange(new, old, name)
            pairing.exchange_sidecars(new, old, name)
            os.fsync(old)
            return 0
        added_count, existing_count = _add_missing(new, old, name)
    if not added_count:
        raise StorageFailure(f"it has {relative} already; use --replace to overwrite that")
    return existing_count


def _add_missing(new: int, old: int, name: bytes) -> tuple[int, int]:
    """Moves the entries at or below `name` that `old` lacks. Returns how many were added and how many existed."""
    with suppress(FileExistsError):
        if not _exists(old, name):
            pairing.bring_sidecars(new, old, name)
            if not rename_with(RENAME_NOREPLACE, new, name, old, name):
                os.rename(name, name, src_dir_fd=new, dst_dir_fd=old)
            os.fsync(old)
            return 1, 0
    try:
        with opened_folder(new, [name]) as source, opened_folder(old, [name]) as target:
            names = map(os.fsencode, os.listdir(source))  # noqa: PTH208 a descriptor
            children = [child for child in names if not pairing.is_sidecar(source, child)]
            counts = [_add_missing(source, target, child) for child in children]
    except NotADirectoryError:
        return 0, 1
    return sum(added for added, _ in counts), sum(existing for _, existing in counts)


def _inode(root_folder: Path, relative: str) -> int:
    """Returns the inode of a path below `root_folder`, or 0 if it is missing. Symlinks are not followed."""
    *folders, name = map(os.fsencode, (relative or ".").split("/"))
    try:
        with opened_top(root_folder) as root, opened_folder(root, folders) as folder:
            return os.lstat(name, dir_fd=folder).st_ino
    except (FileNotFoundError, NotADirectoryError):
        return 0


def _exists(folder: int, name: bytes) -> bool:
    try:
        os.lstat(name, dir_fd=folder)
    except FileNotFoundError:
        return False
    return True


def commit(path: Path) -> None:
    """Makes `put_in_place` durable. Call it before the old data are removed. Blocking."""
    for folder in (path.parent, _staging_path(path), path):
        durable.sync(folder)


def recover(path: Path) -> None:
    """Restores the old data if an import was interrupted between its two renames. Blocking."""
    if not os.path.lexists(path):
        with suppress(InvalidMount, NotFound):
            durable.rename(checked_source(path.parent, STAGING_NAME, _OLD).path, path)


def clean_up(path: Path) -> None:
    """Removes what an import has left beside the data at `path`, except replaced data; blocking."""
    recover(path)
    trash_replaced(path)
    erase.scratch(_staging_path(path))


def trash_replaced(path: Path) -> None:
    """Moves the data that an import has replaced to the trash; blocking."""
    staging = _staging_path(path)
    if staging.is_symlink() or (note := trash.read_note(staging)) is None:
        return
    if (staging / _OLD).exists():
        durable.rename(staging / _OLD, staging / _ROOT)
    if _inode(staging / _ROOT, note.trash.path) in (0, note.trash.new_inode):
        return
    for entry in staging.iterdir():
        if entry.name not in (_ROOT, trash.NOTE):
            erase.scratch(entry)
    if not note.trash.path:
        erase.record(path.with_name(initial_files.RECORD))
        with suppress(FileNotFoundError):
            os.link(path.with_name(project_record.RECORD), staging / project_record.RECORD, follow_symlinks=False)
    trash.put_beside(staging, note)


def has_new_files(path: Path) -> bool:
    """Returns whether what was unpacked beside the data at `path` is more than folders. Blocking."""
    return has_files(_staging_path(path) / _ROOT)


def holds_data(path: Path) -> bool:
    return not is_empty(path)


def _staging_path(path: Path) -> Path:
    return path.with_name(STAGING_NAME)
