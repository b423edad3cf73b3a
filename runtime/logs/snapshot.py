"""Holds a task's log files open, so that a reader can still read them after rotation. Uses blocking I/O."""

from __future__ import annotations

import os
import weakref
from pathlib import Path
from typing import BinaryIO

from runtime.logs import files as log_files

FILES_OPEN_MAX = 4  # the newest ones; older files are read by name
TRIES_MAX = 100  # attempts to open the current file before it is rotated

Opened = tuple[BinaryIO, bool]  # an open file, and whether it is compressed


def open_by_name(folder: Path, number: int) -> Opened:
    """Opens a log file or its compressed version. Raises FileNotFoundError."""
    try:
        return log_files.path_of(folder, number).open("rb"), False
    except FileNotFoundError:
        return log_files.archive_of(folder, number).open("rb"), True


class Snapshot:
    """Captures the file `numbers`, oldest first, and the last file's `size_bytes`. Dropping it closes the files."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._open_files: dict[int, Opened] = {}
        weakref.finalize(self, _close, self._open_files)
        self.numbers: list[int] = []
        self.size_bytes = 0
        for _ in range(TRIES_MAX):
            if self._try_capture():
                return

    def _try_capture(self) -> bool:
        _close(self._open_files)
        self.numbers = log_files.numbers(self._folder)
        for number in reversed(self.numbers[-FILES_OPEN_MAX:]):
            try:
                self._open_files[number] = open_by_name(self._folder, number)
            except FileNotFoundError:
                return False
        if not self.numbers:
            return True
        newest, compressed = self._open_files[self.numbers[-1]]
        self.size_bytes = os.fstat(newest.fileno()).st_size
        return not compressed

    def open(self, number: int) -> Opened:
        """Opens a file, which the caller must close. Raises FileNotFoundError."""
        if number not in self._open_files:
            return open_by_name(self._folder, number)
        file, compressed = self._open_files[number]
        return os.fdopen(os.dup(file.fileno()), "rb"), compressed

    def release_before(self, number: int) -> None:
        """Closes older files, so that a reader that follows the log does not keep deleted ones on the disk."""
        older = [file_number for file_number in self._open_files if file_number < number]
        for file_number in older:
            self._open_files.pop(file_number)[0].close()
        self.numbers = [file_number for file_number in self.numbers if file_number >= number]


def _close(open_files: dict[int, Opened]) -> None:
    while open_files:
        open_files.popitem()[1][0].close()
