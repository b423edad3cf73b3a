"""Fills a volume from a tar archive: beside its data, and then in its place, so that it is all there or nothing."""

from __future__ import annotations

import errno
import os
import shutil
from collections.abc import Callable, Sequence
from pathlib import Path

from proto.formats.tar_in import Incoming, Unpacking
from proto.process.umask import usual_umask
from proto.rules.copy_rules import CopyRefused
from storage.errors import InvalidMount, NoSpace, StorageFailure
from storage.trees import is_empty

BESIDE = ".data.importing"
_ROOT = "data"
_END_BYTES = 1024  # two blocks of zeros: https://www.gnu.org/software/tar/manual/html_node/Standard.html
_CHUNK_BYTES = 128 << 10


@usual_umask()
def unpack_beside(path: Path, incoming: Incoming) -> Unpacking:
    """Unpacks an archive of a folder beside the volume's data at `path`, with owners, modes and times; blocking.
    Raises StorageFailure, and then nothing of it is left."""
    beside = _beside(path)
    shutil.rmtree(beside, ignore_errors=True)
    beside.mkdir(mode=0o700)
    unpacking = Unpacking(_opener(beside), lambda user, group: (user, group), keep_special_bits=True)
    whole = _Whole(incoming)
    try:
        unpacking.unpack(whole, ".", _ROOT)
        whole.check_end()
        (beside / _ROOT).mkdir(mode=0o755, exist_ok=True)  # of an archive without entries
    except BaseException as error:
        shutil.rmtree(beside, ignore_errors=True)
        if isinstance(error, CopyRefused):
            raise InvalidMount(str(error)) from error
        if isinstance(error, OSError) and error.errno in (errno.ENOSPC, errno.EDQUOT):
            raise NoSpace(f"{error.filename}: no space is left on the disk of the volume's host") from error
        if isinstance(error, OSError):
            raise StorageFailure(f"{error.filename}: {error.strerror or error}") from error
        raise
    return unpacking


class _Whole:
    """An archive whose end is known to be there: without it, one that broke off between two files looks whole."""

    def __init__(self, incoming: Incoming) -> None:
        self._incoming = incoming
        self._last = b""

    def read(self, count: int, /) -> bytes:
        data = self._incoming.read(count)
        self._last = (self._last + data[-_END_BYTES:])[-_END_BYTES:]
        return data

    def check_end(self) -> None:
        while self.read(_CHUNK_BYTES):
            pass
        if self._last != bytes(_END_BYTES):
            raise CopyRefused("the archive broke off: it has no end")


def put_in_place(path: Path, replace: bool) -> None:
    """What was unpacked becomes the volume's data. Quick: whoever mounts the volume sees the one or the other. Raises
    StorageFailure where there is data that must not be replaced."""
    fresh, old = _beside(path) / _ROOT, _beside(path) / "old"
    if replace:
        path.rename(old)
    try:
        fresh.rename(path)  # onto an empty folder: rename(2) replaces it
    except OSError as error:
        if error.errno in (errno.ENOTEMPTY, errno.EEXIST):
            raise StorageFailure("it holds data") from None
        raise


def clean_up(path: Path) -> None:
    """Removes what an import has left beside the data at `path`; blocking."""
    shutil.rmtree(_beside(path), ignore_errors=True)


def holds_data(path: Path) -> bool:
    return not is_empty(path)


def _beside(path: Path) -> Path:
    return path.with_name(BESIDE)


def _opener(folder: Path) -> Callable[[Sequence[str]], int]:
    def open_folder(parts: Sequence[str]) -> int:
        """A link of the archive is not followed: it could lead out of the volume."""
        descriptor = os.open(folder, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        for part in parts:
            above = descriptor
            try:
                descriptor = os.open(part, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC, dir_fd=above)
            finally:
                os.close(above)
        return descriptor

    return open_folder
