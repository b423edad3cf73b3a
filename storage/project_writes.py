"""Finds the mounted folders of a volume to which the app has written, by comparing them with what deploys put there.

What holds no data does not count: owners, modes, folders, sockets, the mount points of other mounts, and caches that
say that they are caches. All functions block, and raise OSError.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Iterable
from contextlib import suppress

from proto.formats import project_folders
from proto.formats.project_folders import mounted_folder_of, parents_of
from proto.formats.shipped_files import MOUNT_BYTES_MAX
from proto.shipped_pb2 import FolderRecord, ShippedEntry
from storage.beneath import TEMPORARY, opened_folder
from storage.project_sync_plan import entries_of, is_half_written, same_content
from storage.trees import entry_at, read_head

_CACHE_TAG = b"CACHEDIR.TAG"  # https://bford.info/cachedir/
_CACHE_SIGNATURE = b"Signature: 8a477f597d28d172789f06886806bc55"


def written_folders(root: int, record: FolderRecord) -> set[bytes]:
    """Returns the record's written folders, and those in which a file is new or changed."""
    return _Search(root, record).run()


def may_equal(current: ShippedEntry, others: Iterable[ShippedEntry | None]) -> bool:
    """Returns whether a file can have the content of one of the others, so that it is worth reading."""
    return any(
        other.size_bytes == current.size_bytes if other.size_bytes else current.size_bytes <= MOUNT_BYTES_MAX
        for other in others
        if other is not None and other.kind == ShippedEntry.KIND_FILE
    )


class _Search:
    def __init__(self, root: int, record: FolderRecord) -> None:
        self._root = root
        self._recorded = entries_of(record)
        self._folders = {b"", *record.layout.folders}
        self._leading_to_folders = {each for folder in self._folders for each in (folder, *parents_of(folder))}
        self._mount_points = {*record.layout.mount_points}
        self._written = {*record.written}

    def run(self) -> set[bytes]:
        pending = [b""]
        while pending and self._folders - self._written:
            path = pending.pop()
            with suppress(FileNotFoundError, NotADirectoryError):  # the app is at work
                pending += self._search(path)
        return self._written

    def _search(self, path: bytes) -> list[bytes]:
        """Checks the files of one folder, and returns its subfolders."""
        if path not in self._leading_to_folders and (self._is_written(path) or self._is_cache(path)):
            return []
        subfolders = []
        with opened_folder(self._root, path.split(b"/") if path else []) as folder, os.scandir(folder) as listing:
            for item in listing:
                name = os.fsencode(item.name)
                item_path = path + b"/" + name if path else name
                if item.is_dir(follow_symlinks=False) and not self._was_file(item_path):
                    subfolders.append(item_path)
                elif not self._is_written(item_path):
                    with suppress(FileNotFoundError):
                        if self._is_the_apps(folder, name, item_path):
                            self._written.add(mounted_folder_of(item_path, self._folders))
        return subfolders

    def _is_written(self, path: bytes) -> bool:
        return mounted_folder_of(path, self._folders) in self._written

    def _was_file(self, path: bytes) -> bool:
        return path in self._recorded and self._recorded[path].kind != ShippedEntry.KIND_FOLDER

    def _is_cache(self, path: bytes) -> bool:
        tag = path + b"/" + _CACHE_TAG
        return tag not in self._recorded and read_head(self._root, tag, len(_CACHE_SIGNATURE)) == _CACHE_SIGNATURE

    def _is_the_apps(self, folder: int, name: bytes, path: bytes) -> bool:
        recorded = self._recorded.get(path)
        if TEMPORARY.fullmatch(name) or (recorded is not None and is_half_written(recorded)):
            return False
        if project_folders.is_in_bytecode_folder(path) and project_folders.is_checked_bytecode(
            read_head(folder, name, project_folders.BYTECODE_HEAD_BYTES)
        ):
            return False
        if recorded is None:
            info = os.stat(name, dir_fd=folder, follow_symlinks=False)
            is_mount_point = path in self._mount_points and not info.st_size
            return (stat.S_ISREG(info.st_mode) and not is_mount_point) or stat.S_ISLNK(info.st_mode)
        current = entry_at(
            folder, name, path, lambda file: not _is_untouched(file, recorded) and may_equal(file, [recorded])
        )
        return not (_is_untouched(current, recorded) or same_content(current, recorded))


def _is_untouched(current: ShippedEntry, recorded: ShippedEntry) -> bool:
    """Returns whether a file has the size and the time that it arrived with, so that gigabytes need not be read."""
    arrived = recorded.size_bytes, recorded.modified_unix_ns
    return bool(recorded.modified_unix_ns) and (current.size_bytes, current.modified_unix_ns) == arrived
