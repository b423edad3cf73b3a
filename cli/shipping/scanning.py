"""Lists the files of a local folder in the order in which they are packed."""

from __future__ import annotations

import os
import stat
from collections.abc import Callable, Collection, Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path

from proto.formats.project_folders import leads_into

DEPTH_MAX = 100
# Version control and file manager metadata: no container needs it, and it changes constantly.
LEFT_OUT = frozenset({b".git", b".hg", b".svn", b".DS_Store"})
_EFFECTIVE_IDS = os.access in os.supports_effective_ids


class CannotPack(Exception):
    """Reports which file cannot be packed, and why."""


class NotReadable(CannotPack):
    """Reports a path that the current user may not read."""


@dataclass(frozen=True, slots=True)
class PackEntry:
    """Describes one entry to pack. `path` is relative to the root, and empty for the root itself."""

    path: bytes
    info: os.stat_result

    @property
    def is_folder(self) -> bool:
        return stat.S_ISDIR(self.info.st_mode)

    @property
    def size_bytes(self) -> int:
        return self.info.st_size if stat.S_ISREG(self.info.st_mode) else 0


class Source:
    """Reads a local folder, or a single file as if it were alone in one. Messages call it `display_name`."""

    def __init__(self, path: Path, display_name: str, parts: Collection[bytes] = ()) -> None:
        """With `parts`, it reads only these subfolders. Raises CannotPack, or OSError if the path does not exist."""
        self._parts = parts
        self.path = path
        self.display_name = display_name
        self._info = path.stat()
        if not (stat.S_ISDIR(self._info.st_mode) or stat.S_ISREG(self._info.st_mode)):
            raise CannotPack(f"{display_name} is neither a file nor a folder")
        self.file = "" if stat.S_ISDIR(self._info.st_mode) else path.name
        self.special_files = list[str]()  # the sockets and devices that `entries` has skipped
        self._closed_folders = set[bytes]()
        self._real_path = os.fsencode(os.path.realpath(path))

    def location(self, path: bytes) -> bytes:
        """Returns where an entry is on this machine."""
        return self._real_path + b"/" + path if path and not self.file else self._real_path

    def name_of(self, path: bytes) -> str:
        return f"{self.display_name}/{os.fsdecode(path)}" if path and not self.file else self.display_name

    def entries(self, enters: Callable[[bytes], bool] = lambda _: True) -> Iterator[PackEntry]:
        """Yields the files, links and folders, each folder before its content. `enters` says whose is wanted."""
        self.special_files.clear()
        yield PackEntry(os.fsencode(self.file), self._info)
        if not self.file:
            yield from self._entries_below(b"", enters, 0)

    def _entries_below(self, folder: bytes, enters: Callable[[bytes], bool], depth: int) -> Iterator[PackEntry]:
        if depth > DEPTH_MAX:
            raise CannotPack(f"{self.name_of(folder)} is nested more than {DEPTH_MAX} folders deep")
        try:
            with os.scandir(self.location(folder)) as listing:
                names = sorted(entry.name for entry in listing if entry.name not in LEFT_OUT)
        except PermissionError:
            self._closed_folders.add(folder)
            return
        for name in names:
            path = folder + b"/" + name if folder else name
            if self._parts and not leads_into(path, self._parts):
                continue
            try:
                entry = PackEntry(path, os.lstat(self.location(path)))
            except FileNotFoundError:  # a program that runs here has removed it
                continue
            except PermissionError:
                self._closed_folders.add(folder)
                return
            if stat.S_IFMT(entry.info.st_mode) not in (stat.S_IFREG, stat.S_IFLNK, stat.S_IFDIR):
                self.special_files.append(os.fsdecode(path))
                continue
            yield entry
            if entry.is_folder and enters(path):
                yield from self._entries_below(path, enters, depth + 1)

    def check_readable(
        self, entries: Iterable[PackEntry], needs_content: Callable[[bytes], bool] = lambda _: True
    ) -> None:
        """Raises NotReadable for a file that may not be read, or a needed folder that could not be listed."""
        paths = [
            entry.path
            for entry in entries
            if (entry.path in self._closed_folders and needs_content(entry.path))
            or (
                stat.S_ISREG(entry.info.st_mode)
                and not os.access(self.location(entry.path), os.R_OK, effective_ids=_EFFECTIVE_IDS)
            )
        ]
        if paths:
            more_text = f" and {len(paths) - 1} more" if len(paths) > 1 else ""
            raise NotReadable(f"{self.name_of(paths[0])}{more_text}: permission denied")
