"""Builds archives and imports them into volumes."""

from __future__ import annotations

import io
import tarfile
from pathlib import Path

from storage import volume_import


def archive(*entries: tuple[str, bytes | None, int]) -> bytes:
    """Of (name, content or None for a folder, mode), all of user 70."""
    output = io.BytesIO()
    with tarfile.open(fileobj=output, mode="w") as tar:
        for name, content, mode in entries:
            entry = tarfile.TarInfo(name)
            entry.type = tarfile.DIRTYPE if content is None else tarfile.REGTYPE
            entry.mode, entry.uid, entry.gid, entry.size = mode, 70, 71, len(content or b"")
            tar.addfile(entry, io.BytesIO(content or b""))
    return output.getvalue()


def fill(path: Path, data: bytes, replace: bool = False) -> None:
    try:
        volume_import.unpack_beside(path, io.BytesIO(data))
        volume_import.put_in_place(path, replace)
    finally:
        volume_import.clean_up(path)


def one_entry(name, kind, target=""):
    entry, output = tarfile.TarInfo(name), io.BytesIO()
    entry.type, entry.linkname = kind, str(target)
    with tarfile.open(fileobj=output, mode="w") as archive:
        archive.addfile(entry)
    return output.getvalue()
