"""Fills a fresh volume with what the image has at the place where it is mounted, as Docker does.

All here is blocking; the source may be visible in the calling thread's mount namespace only.
"""

from __future__ import annotations

import contextlib
import errno
import os
import shutil
import stat
import threading
import weakref
from pathlib import Path

from proto.process import durable
from storage.beneath import RENAME_NOREPLACE, opened_top, rename_with
from storage.errors import NoSpace
from storage.trees import is_empty, remove_tree

LINKS_MAX = 16
FILLING, FILLED = ".data.filling", ".data.filled"  # beside the volume's folder: the copy, and the complete copy
_locks: weakref.WeakValueDictionary[Path, threading.Lock] = weakref.WeakValueDictionary()
_finding_lock = threading.Lock()


def populate(volume_path: Path, image_root: Path, inside: str) -> bool:
    """Copies the folder `inside` of the image into an empty volume; True where something was copied.

    Owners, modes, times, links and extended attributes are kept, and the volume's own folder gets those of the
    image's. That folder is never replaced, because a running task may have mounted it: the copy is made beside it,
    and its entries move in when it is complete. Raises NoSpace or OSError, and then the volume stays empty.
    """
    source, filling = _in_root(image_root, inside), volume_path.with_name(FILLING)
    with _lock_of(volume_path):
        _move_in(volume_path)
        if source is None or not is_empty(volume_path):
            return False
        remove_tree(filling)
        try:
            _copy_folder(source, filling)
            if not is_empty(volume_path):
                return False  # a running task has written to the volume meanwhile
            durable.replace(filling, volume_path.with_name(FILLED))
        except OSError as error:
            if error.errno in (errno.ENOSPC, errno.EDQUOT):
                raise NoSpace(f"the disk below {volume_path.parent} is full") from None
            raise
        finally:
            remove_tree(filling)
        _move_in(volume_path)
    return True


def finish(volume_path: Path) -> None:
    """Waits for a `populate` that is under way, or completes one that was interrupted. Raises OSError."""
    with _lock_of(volume_path):
        _move_in(volume_path)


def _lock_of(volume_path: Path) -> threading.Lock:
    with _finding_lock:
        return _locks.setdefault(volume_path, threading.Lock())


def _move_in(volume_path: Path) -> None:
    filled = volume_path.with_name(FILLED)
    if not os.path.lexists(filled):
        return
    if stat.S_ISDIR((info := filled.lstat()).st_mode):
        with opened_top(filled) as source, opened_top(volume_path) as target:
            os.fchown(target, info.st_uid, info.st_gid)
            shutil.copystat(f"/proc/self/fd/{source}", f"/proc/self/fd/{target}")
            for name in map(os.fsencode, os.listdir(source)):  # noqa: PTH208 a descriptor
                with contextlib.suppress(FileExistsError):  # what a task has written stays
                    if not rename_with(RENAME_NOREPLACE, source, name, target, name) and not _has(target, name):
                        os.rename(name, name, src_dir_fd=source, dst_dir_fd=target)
            os.utime(target, ns=(info.st_atime_ns, info.st_mtime_ns))
        durable.sync(volume_path)
    remove_tree(filled)
    durable.sync(volume_path.parent)


def _has(folder: int, name: bytes) -> bool:
    return os.access(name, os.F_OK, dir_fd=folder, follow_symlinks=False)


def _in_root(root: Path, inside: str) -> Path | None:
    """The folder with links followed as if `root` were /; None where there is no such folder."""
    done: list[str] = []
    pending = inside.split("/")
    links = 0
    while pending:
        part = pending.pop(0)
        if part in ("", "."):
            continue
        if part == "..":
            done = done[:-1]
            continue
        here = root.joinpath(*done, part)
        if here.is_symlink():
            links += 1
            if links > LINKS_MAX:
                return None
            target = str(here.readlink())
            done = [] if target.startswith("/") else done
            pending = target.split("/") + pending
        else:
            done.append(part)
    found = root.joinpath(*done)
    return found if found.is_dir() else None


def _copy_folder(source: Path, target: Path) -> None:
    target.mkdir(mode=0o700)
    with os.scandir(source) as entries:
        for entry in entries:
            there = target / entry.name
            if entry.is_dir(follow_symlinks=False):
                _copy_folder(Path(entry.path), there)
            elif entry.is_symlink():
                there.symlink_to(Path(entry.path).readlink())
                _copy_attributes(Path(entry.path), there)
            elif entry.is_file(follow_symlinks=False):
                shutil.copyfile(entry.path, there, follow_symlinks=False)
                _copy_attributes(Path(entry.path), there)
            else:
                _copy_special(Path(entry.path), there)
    _copy_attributes(source, target)


def _copy_special(source: Path, target: Path) -> None:
    """A FIFO or device; a socket means nothing without who listens."""
    info = source.lstat()
    if stat.S_ISSOCK(info.st_mode):
        return
    os.mknod(target, info.st_mode, info.st_rdev)
    _copy_attributes(source, target)


def _copy_attributes(source: Path, target: Path) -> None:
    info = source.lstat()
    os.chown(target, info.st_uid, info.st_gid, follow_symlinks=False)
    # After chown, which clears set-user-ID bits and file capabilities; copystat brings both back.
    with contextlib.suppress(NotImplementedError):
        shutil.copystat(source, target, follow_symlinks=False)
