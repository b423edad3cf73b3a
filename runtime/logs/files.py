"""Writes and rotates a task's log files: 000001.log, 000002.log and so on. The highest is the current one.

A reader's (number, offset) stays valid, since rotation only adds a number and removes the lowest. Older files may be
compressed to 000001.log.gz (archive.py), but offsets always refer to the uncompressed data.

A *record* is one line of a log file. To *archive* a file is to compress it.
"""

from __future__ import annotations

import os
import time
from collections.abc import Callable
from pathlib import Path

from runtime.logs import archive as log_archive
from runtime.logs import format as log_format

ARCHIVED = ".log.gz"
RECORD_BYTES_MAX = log_format.LINE_BYTES_MAX + 64


def numbers(folder: Path) -> list[int]:
    """Returns the file numbers, oldest first, or [] if the folder is gone."""
    try:
        names = [path.name for path in folder.iterdir()]
    except OSError:
        return []
    stems = {name.removesuffix(".gz").removesuffix(".log") for name in names if name.endswith((".log", ARCHIVED))}
    return sorted(int(stem) for stem in stems if stem.isdigit())


def path_of(folder: Path, number: int) -> Path:
    return folder / f"{number:06d}.log"


def archive_of(folder: Path, number: int) -> Path:
    return folder / f"{number:06d}{ARCHIVED}"


def changed_unix_ms(folder: Path, number: int) -> float:
    """Returns the file's modification time. Raises OSError."""
    try:
        return path_of(folder, number).stat().st_mtime * 1000
    except FileNotFoundError:
        return archive_of(folder, number).stat().st_mtime * 1000


def archive(folder: Path, checkpoint: Callable[[], None]) -> None:
    """Compresses rotated files, skipping any that vanish. `checkpoint` may raise to abort. Raises OSError."""
    for number in numbers(folder)[:-1]:
        plain = path_of(folder, number)
        if not plain.exists():
            continue
        try:
            log_archive.compress(plain, archive_of(folder, number), checkpoint)
        except FileNotFoundError:
            continue
        if plain.exists():
            plain.unlink(missing_ok=True)
        else:  # rotation removed the original meanwhile
            archive_of(folder, number).unlink(missing_ok=True)


class LogFiles:
    """Appends whole records to a log, which takes at most `size_bytes_max * files_max` plus one batch on disk."""

    def __init__(self, folder: Path, size_bytes_max: int, files_max: int, age_s_max: int = 0) -> None:
        self._folder = folder
        self._size_bytes_max = size_bytes_max
        self._files_max = max(1, files_max)
        self._age_s_max = age_s_max  # 0 means unlimited
        self.rotated = False  # set on rotation and cleared by the caller
        folder.mkdir(parents=True, exist_ok=True, mode=0o700)
        self._number = (numbers(folder) or [1])[-1]
        self._open()

    @property
    def end(self) -> tuple[int, int]:
        """Returns the current file's number and its size in bytes."""
        return self._number, self._size_bytes

    def append(self, records: bytes) -> None:
        """Appends a batch to a single file, rotating first if necessary. Blocks, and raises OSError."""
        rotates = self._size_bytes and (self._size_bytes + len(records) > self._size_bytes_max or self._is_old())
        if rotates:
            os.close(self._file)
            self._number += 1
            self._open()
            self.rotated = True
            self._keep_newest(max(self._files_max, 2))  # a reader must never find only an empty file
        written = 0
        try:
            while written < len(records):
                written += os.write(self._file, records[written:])
        except OSError:
            os.ftruncate(self._file, self._size_bytes)  # leave no partial record
            raise
        finally:
            if rotates and self._files_max == 1:
                self._keep_newest(1)
        self._size_bytes += written

    def close(self) -> None:
        os.close(self._file)

    def _keep_newest(self, count: int) -> None:
        for number in numbers(self._folder)[:-count]:
            path_of(self._folder, number).unlink(missing_ok=True)
            archive_of(self._folder, number).unlink(missing_ok=True)

    def _is_old(self) -> bool:
        return 0 < self._age_s_max <= time.time() - self._file_start_unix_s

    def _open(self) -> None:
        path = path_of(self._folder, self._number)
        self._file = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_CLOEXEC, 0o600)
        self._size_bytes = os.fstat(self._file).st_size
        if self._size_bytes:
            self._cut_torn_record(path)
        self._file_start_unix_s = (self._first_unix_s(path) if self._size_bytes else None) or time.time()

    def _first_unix_s(self, path: Path) -> float | None:
        with path.open("rb") as file:
            return log_format.unix_s_of(file.read(log_format.STAMP_LENGTH))

    def _cut_torn_record(self, path: Path) -> None:
        """Removes a partial last record left by a crash. It is written again from the journal (intake.py)."""
        with path.open("rb") as file:
            start = max(0, self._size_bytes - RECORD_BYTES_MAX)
            file.seek(start)
            data = file.read()
        complete_bytes = data.rfind(b"\n") + 1
        if complete_bytes < len(data) and (complete_bytes or start == 0):
            self._size_bytes = start + complete_bytes
            os.ftruncate(self._file, self._size_bytes)
