"""A task's log files as they are at one moment, kept open so that rotation does not take them away. Blocking."""

from __future__ import annotations

import os
import weakref
from pathlib import Path
from typing import BinaryIO

from runtime.logs import files as log_files

FILES_OPEN_MAX = 4  # the newest ones; older files are read by name
TRIES_MAX = 100  # to open the file that is being written before the next one is begun

Opened = tuple[BinaryIO, bool]  # and whether it is compressed


def open_by_name(folder: Path, number: int) -> Opened:
    """Raises FileNotFoundError."""
    try:
        return log_files.path_of(folder, number).open("rb"), False
    except FileNotFoundError:
        return log_files.archive_of(folder, number).open("rb"), True


class Snapshot:
    """`numbers`: of the files, oldest first; `size_bytes`: of the last one. The files are closed when it is dropped."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._held: dict[int, Opened] = {}
        weakref.finalize(self, _close, self._held)
        self.numbers: list[int] = []
        self.size_bytes = 0
        for _ in range(TRIES_MAX):
            if self._take():
                return

    def _take(self) -> bool:
        _close(self._held)
        self.numbers = log_files.numbers(self._folder)
        for number in reversed(self.numbers[-FILES_OPEN_MAX:]):
            try:
                self._held[number] = open_by_name(self._folder, number)
            except FileNotFoundError:
                return False
        if not self.numbers:
            return True
        newest, compressed = self._held[self.numbers[-1]]
        self.size_bytes = os.fstat(newest.fileno()).st_size
        return not compressed

    def open(self, number: int) -> Opened:
        """For the caller to close. Raises FileNotFoundError."""
        if number not in self._held:
            return open_by_name(self._folder, number)
        file, compressed = self._held[number]
        return os.fdopen(os.dup(file.fileno()), "rb"), compressed

    def release_before(self, number: int) -> None:
        """A reader that follows the log must not keep removed files on the disk."""
        for each in [each for each in self._held if each < number]:
            self._held.pop(each)[0].close()
        self.numbers = [each for each in self.numbers if each >= number]


def _close(held: dict[int, Opened]) -> None:
    while held:
        held.popitem()[1][0].close()
