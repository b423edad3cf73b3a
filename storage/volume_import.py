"""Fills a volume from a tar archive: beside its data, and then in its place, so that it is all there or nothing."""

from __future__ import annotations

import errno
import itertools
import os
import shutil
import stat
from contextlib import ExitStack, suppress
from pathlib import Path

from proto.formats.tar_in import Incoming, Unpacking
from proto.process import durable
from proto.process.umask import usual_umask
from proto.rules.copy_rules import CopyRefused
from storage import population
from storage.beneath import RENAME_EXCHANGE, opened_folder, opened_top, rename_with
from storage.errors import InvalidMount, NoSpace, NotFound, StorageFailure
from storage.mount_sources import checked_folder, checked_source
from storage.trees import is_empty, remove_tree, unpack_folder

BESIDE = ".data.importing"
REPLACED_MS = 7 * 86_400_000
REPLACED_FREE_SHARE_MIN = 0.2  # of the file system, without which replaced data are not kept
_ROOT, _OLD, _REPLACED = "data", "old", ".data.replaced-"


def make_beside(path: Path) -> Path:
    """Makes room beside the data at `path`; blocking. Returns where the folder with the new data must be created."""
    population.finish(path)
    clean_up(path)
    _beside(path).mkdir(mode=0o700)
    return _beside(path) / _ROOT


def make_top(path: Path) -> None:
    """Creates the folder for the new data unless it exists, with the owner and mode of the one at `path`; blocking."""
    with suppress(FileExistsError):
        (fresh := _beside(path) / _ROOT).mkdir()
        info = path.lstat()
        os.chown(fresh, info.st_uid, info.st_gid)
        fresh.chmod(stat.S_IMODE(info.st_mode))


def add_file(file: Path, folder: Path) -> None:
    """Moves it into a folder that no task has, under its own name or else as NAME.1 and so on; blocking."""
    names = itertools.chain([file.name], (f"{file.name}.{number}" for number in itertools.count(1)))
    file.rename(next(folder / each for each in names if not os.path.lexists(folder / each)))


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


def put_path_in_place(path: Path, relative: str, replace: bool) -> None:
    """One file or folder of what was unpacked goes into the volume's data, with the folders that are missing above it;
    blocking. Tasks may use the volume meanwhile. Raises StorageFailure, OSError."""
    names = [*map(os.fsencode, relative.split("/"))]
    with ExitStack() as stack:
        new, old = (stack.enter_context(opened_top(each)) for each in (_beside(path) / _ROOT, path))
        try:
            with opened_folder(new, names[:-1]) as folder:
                os.lstat(names[-1], dir_fd=folder)
        except (FileNotFoundError, NotADirectoryError):
            raise NotFound(f"the backup has no {relative}") from None
        while len(names) > 1 and _exists(old, names[0]):
            try:
                new, old = (stack.enter_context(opened_folder(each, names[:1])) for each in (new, old))
            except NotADirectoryError:
                raise InvalidMount(f"{os.fsdecode(names[0])} is no longer a folder in the volume") from None
            del names[0]
        name, exists = names[0], _exists(old, names[0])
        if exists and not replace:
            raise StorageFailure(f"it has {relative} already; use --replace to overwrite that")
        if not (exists and rename_with(RENAME_EXCHANGE, new, name, old, name)):
            os.rename(name, name, src_dir_fd=new, dst_dir_fd=old)
        os.fsync(old)


def _exists(folder: int, name: bytes) -> bool:
    try:
        os.lstat(name, dir_fd=folder)
    except FileNotFoundError:
        return False
    return True


def keep_replaced(path: Path, now_unix_ms: int) -> Path | None:
    """After `commit`: keeps the old data for REPLACED_MS, and returns where; blocking. Of earlier calls, only those of
    the first stay too, since further restores usually correct the first."""
    remove_expired(path, now_unix_ms)
    old = next((each for name in (_OLD, _ROOT) if (each := _beside(path) / name).is_dir()), None)
    usage = shutil.disk_usage(path)
    if old is None or is_empty(old) or usage.free < REPLACED_FREE_SHARE_MIN * usage.total:
        return None
    for each in sorted(replaced_folders(path))[1:]:
        remove_tree(each)
    durable.rename(old, kept := path.with_name(f"{_REPLACED}{now_unix_ms}"))
    return kept


def remove_expired(path: Path, now_unix_ms: int) -> None:
    """What `keep_replaced` has kept for long enough; blocking."""
    for each in replaced_folders(path):
        if int(each.name.removeprefix(_REPLACED)) < now_unix_ms - REPLACED_MS:
            remove_tree(each)


def replaced_folders(path: Path) -> list[Path]:
    return [each for each in path.parent.glob(f"{_REPLACED}*") if each.name.removeprefix(_REPLACED).isdecimal()]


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
