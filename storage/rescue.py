"""Saves the deleted files that tasks had open, and puts them into a copy of their volume. Blocks; raises OSError.

They have what the tasks wrote after the copy was made, such as the end of a database's log. The archive names each file
by its path in the volume's folder, and the deleted folder by its place (storage/places.py).
"""

from __future__ import annotations

import contextlib
import errno
import os
import shutil
import stat
import tarfile
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from proto.process import durable
from storage import beneath
from storage.places import Place, path_of

_ORIGIN = "FAIRWAY.origin"
_CLOSED = "FAIRWAY.closed"
_BLOCK_BYTES = 1 << 20


@dataclass(frozen=True)
class DeletedFile:
    name: str  # its path in the volume's folder
    descriptor: int  # of the file, or of the loop device of an image
    # Its task may have deleted it on purpose, so it only replaces a file that the copy has.
    was_closed: bool = False


def archive_name(volume_id: str) -> str:
    return f".rescued-{volume_id}.tar"


def save(files: Sequence[DeletedFile], origin: Place, archive: Path) -> None:
    with (
        durable.replacing(archive) as output,
        tarfile.open(fileobj=output, mode="w", pax_headers={_ORIGIN: origin.handle}) as packed,
    ):
        for file in files:
            with path_of(file.descriptor).open("rb") as content:
                info = os.fstat(content.fileno())
                member = tarfile.TarInfo(file.name)
                member.size = content.seek(0, os.SEEK_END)
                if member.size > shutil.disk_usage(archive.parent).free:
                    raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC), str(archive))
                member.mode = 0o600
                member.pax_headers = {_CLOSED: "1"} if file.was_closed else {}
                if stat.S_ISREG(info.st_mode):
                    member.mode = stat.S_IMODE(info.st_mode)
                    member.uid, member.gid, member.mtime = info.st_uid, info.st_gid, info.st_mtime
                else:  # a file system writes past the cache of its device
                    os.posix_fadvise(content.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
                content.seek(0)
                packed.addfile(member, content)


def is_of(archive: Path, origin: Place) -> bool:
    """Returns whether the archive exists and has files of that folder."""
    with contextlib.suppress(FileNotFoundError, tarfile.TarError), tarfile.open(archive) as packed:
        return packed.pax_headers.get(_ORIGIN) == origin.handle
    return False


def apply(archive: Path, folder: Path) -> None:
    """Puts the files into a copy of their folder, without following the links that tasks have made."""
    with tarfile.open(archive) as packed, beneath.opened_top(folder) as top:
        for member in packed:
            folders, name = beneath.split(os.fsencode(member.name))
            # A file whose folder the copy lacks was deleted by its task, or is of no use without that folder.
            with (
                contextlib.suppress(FileNotFoundError, NotADirectoryError, IsADirectoryError),
                beneath.opened_folder(top, folders) as parent,
            ):
                if _is_needed(parent, name, member):
                    _write(packed, member, parent, name)


def _is_needed(parent: int, name: bytes, member: tarfile.TarInfo) -> bool:
    """A task may have kept a file open that it had replaced before the copy was made. An image has no time."""
    with contextlib.suppress(FileNotFoundError):
        return not 0 < member.mtime < os.stat(name, dir_fd=parent, follow_symlinks=False).st_mtime
    return _CLOSED not in member.pax_headers


def _write(packed: tarfile.TarFile, member: tarfile.TarInfo, parent: int, name: bytes) -> None:
    content = packed.extractfile(member)
    assert content is not None
    with beneath.temporary_name(parent, name) as temporary:
        file = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600, dir_fd=parent)
        with os.fdopen(file, "wb") as output:
            while block := content.read(_BLOCK_BYTES):
                if block.count(0) == len(block):
                    output.seek(len(block), os.SEEK_CUR)
                else:
                    output.write(block)
            output.truncate()
            os.fchown(file, member.uid, member.gid)
            os.fchmod(file, member.mode)
