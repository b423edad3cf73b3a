"""Packs a dump that consists of a volume's files, and merges it into the other restored files. Blocking.

The dump is a tar archive of the folder `files`, followed by the empty file `end` (spec/volumes/backup_recipes.py).
It has the entries whose names match the patterns `names`, below the `subpath` of the volume that the task mounts.
"""

from __future__ import annotations

import os
import tarfile
from collections.abc import Generator, Iterator, Mapping, Sequence
from fnmatch import fnmatchcase
from pathlib import Path, PurePosixPath

from proto.formats.tar_out import Packing, in_chunks, packed_header
from proto.process.umask import usual_umask
from proto.rules.copy_rules import CopyRefused
from storage import erase
from storage.beneath import opened_folder, opened_top
from storage.errors import StorageFailure
from storage.mount_sources import checked_source
from storage.server_folders import make_subpaths
from storage.sqlite.files import walk
from storage.trees import is_empty, unpack_folder

_UNPACKED = "dump-files"


def is_dumped(path: str, subpath: str, names: Sequence[str]) -> bool:
    """Returns whether the dump has this path of the volume."""
    entry = PurePosixPath(path)
    parts = entry.relative_to(subpath).parts if entry.is_relative_to(subpath) else ()
    return any(fnmatchcase(part, name) for part in parts for name in names)


def pack_files(
    top: Path, subpath: str, names: Sequence[str], replaced: Mapping[str, Path], hidden: Sequence[str]
) -> Generator[bytes, None, None]:
    """Streams the dump of the volume at `top`. Raises OSError.

    `replaced` has the files to pack in place of some paths, and `hidden` the paths to leave out.
    """
    packing = Packing()
    left_out = {*hidden}

    def pack(name: str | Path, folder: int | None, path: PurePosixPath) -> Iterator[bytes]:
        try:
            descriptor = os.open(name, os.O_PATH | os.O_NOFOLLOW | os.O_CLOEXEC, dir_fd=folder)
        except FileNotFoundError:
            return
        try:
            yield from packing.single(descriptor, f"files/{path.relative_to(subpath)}")
        finally:
            os.close(descriptor)

    def pack_folder(path: PurePosixPath) -> Iterator[bytes]:
        with opened_top(top) as root, opened_folder(root, [*map(os.fsencode, path.parts)]) as folder:
            yield from pack(".", folder, path)

    def entries() -> Iterator[bytes]:
        yield _empty_entry("files", tarfile.DIRTYPE)
        packed_folders = {PurePosixPath()}
        for path, folder, name in walk(top):
            if path not in left_out and is_dumped(path, subpath, names):
                relative = PurePosixPath(path).relative_to(subpath)
                for parent in (parent for parent in reversed(relative.parents) if parent not in packed_folders):
                    yield from pack_folder(subpath / parent)
                packed_folders.update([relative, *relative.parents])
                yield from pack(replaced.get(path, name), folder, PurePosixPath(path))
        yield _empty_entry("end", tarfile.REGTYPE)

    return in_chunks(entries())


def _empty_entry(name: str, kind: bytes) -> bytes:
    header = tarfile.TarInfo(name)
    header.type = kind
    header.mode = 0o755
    return packed_header(header)


@usual_umask()
def put_files(dump: Path, top: Path, subpath: str, names: Sequence[str]) -> None:
    """Moves the entries that match the patterns `names` from `dump` to `subpath` below `top`, and deletes `dump`.

    `top` is the root folder of the restored files. Does not follow symlinks. Raises StorageFailure or OSError.
    """
    unpacked = dump.with_name(_UNPACKED)
    unpacked.mkdir(mode=0o700)
    try:
        with dump.open("rb") as archive:
            unpack_folder(archive, unpacked, "", first=None)
    except CopyRefused as error:
        raise StorageFailure(f"the dump cannot be unpacked: {error}") from error
    erase.scratch(dump)
    if not os.path.lexists(unpacked / "end"):
        raise StorageFailure("the dump cannot be unpacked: it is cut short")
    make_subpaths(top, [subpath])
    pending = []
    if not is_empty(files := checked_source(unpacked, "files").path):  # it is empty if the subpath is a file
        pending.append((files, checked_source(top.parent, top.name, *PurePosixPath(subpath).parts).path))
    while pending:
        source, target = pending.pop()
        for entry in sorted(source.iterdir()):
            if any(fnmatchcase(entry.name, name) for name in names) or not os.path.lexists(target / entry.name):
                erase.scratch(target / entry.name)
                entry.rename(target / entry.name)
            else:
                pending.append((checked_source(source, entry.name).path, checked_source(target, entry.name).path))
    erase.scratch(unpacked)
