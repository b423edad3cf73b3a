"""Packs and unpacks tar streams by path names, for `fairway cp` on macOS and Windows.

Linux uses tar_out.py and tar_in.py instead. Unlike this module, they are safe against concurrent changes to the tree,
but they rely on descriptor-based calls that only Linux has.
"""

from __future__ import annotations

import os
import re
import stat
import sys
import tarfile
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from pathlib import Path

from proto.formats.tar_in import CHUNK_BYTES, SKIPPED_MAX, Incoming, entries, errors_naming, renamed
from proto.formats.tar_out import DEPTH_MAX, in_chunks, packed_header
from proto.rules.copy_rules import CopyRefused, parts_of, printable

# File names that Windows would take for another folder, an alternate data stream or a device.
_NOT_ON_WINDOWS = re.compile(
    r'(?is).*[\x00-\x1f<>:"\\|?*].*|.*[ .]|(con|prn|aux|nul|(com|lpt)\d|con(in|out)\$) *(\..*)?'
)


def pack(path: Path, name: str, mode_of: Callable[[int], int]) -> Iterator[bytes]:
    """Streams an archive that holds `path` as `name`, without following links. Raises OSError or CopyRefused."""

    def pieces(current_path: Path, name: str, depth: int) -> Iterator[bytes]:
        info = current_path.lstat()
        header = tarfile.TarInfo(name)
        header.mode = mode_of(info.st_mode)
        header.mtime = max(int(info.st_mtime), 0)
        header.uid = info.st_uid
        header.gid = info.st_gid
        if stat.S_ISLNK(info.st_mode):
            header.type = tarfile.SYMTYPE
            header.linkname = current_path.readlink().as_posix()
            yield packed_header(header)
        elif stat.S_ISDIR(info.st_mode):
            if depth >= DEPTH_MAX:
                raise CopyRefused(f"{name} is nested more than {DEPTH_MAX} folders deep")
            header.type = tarfile.DIRTYPE
            yield packed_header(header)
            for child in current_path.iterdir():
                yield from pieces(child, f"{name}/{child.name}", depth + 1)
        elif stat.S_ISREG(info.st_mode):
            with current_path.open("rb") as file:
                header.size = remaining_bytes = info.st_size
                yield packed_header(header)
                while count := min(remaining_bytes, CHUNK_BYTES):
                    yield file.read(count).ljust(count, b"\0")  # it may have shrunk
                    remaining_bytes -= count
            yield bytes(-header.size % tarfile.BLOCKSIZE)

    path.lstat()  # raises now instead of during the stream
    return in_chunks(pieces(path, name, 0))


@dataclass
class Unpacking:
    """Unpacks one archive into `folder`, and counts what it wrote. All files belong to the current user."""

    folder: Path
    windows_names: bool = sys.platform == "win32"
    file_count: int = 0
    byte_count: int = 0
    skipped: list[str] = field(default_factory=list)

    def unpack(self, incoming: Incoming, first: str | None, name: str) -> None:
        """Unpacks the stream, and renames the top entry `first` to `name`. If `first` is None, renames nothing."""
        try:
            with tarfile.open(fileobj=incoming, mode="r|", bufsize=CHUNK_BYTES) as archive:  # type: ignore[call-overload]
                for entry in entries(archive):
                    if not (entry.isdir() or entry.isreg() or entry.issym() or entry.islnk()):
                        self.skipped = [*self.skipped, printable(entry.name)][:SKIPPED_MAX]
                    elif parts := renamed(parts_of(entry.name), first, name):
                        link_parts = renamed(parts_of(entry.linkname), first, name) if entry.islnk() else []
                        with errors_naming("/".join(parts)):
                            self._extract(archive, entry, parts, link_parts)
                        self.file_count += 1
        except tarfile.TarError as error:
            raise CopyRefused(f"this is no whole tar archive: {error}") from error

    def _path(self, parts: list[str]) -> Path:
        """Returns an entry's path and creates its parents, which must not be links that the container could control."""
        if self.windows_names and (invalid_name := next(filter(_NOT_ON_WINDOWS.fullmatch, parts), "")):
            raise CopyRefused(f"Windows does not allow the file name {invalid_name!r}; copy to - to get a tar archive")
        path = self.folder
        for part in parts[:-1]:
            _make_folder(path := path / part, 0o755)
        return path / parts[-1]

    def _extract(
        self, archive: tarfile.TarFile, entry: tarfile.TarInfo, parts: list[str], link_parts: list[str]
    ) -> None:
        path = self._path(parts)
        if entry.isdir():
            _make_folder(path, entry.mode & 0o777 | 0o700)
            return
        temporary = path.with_name(f".fairway-{os.urandom(8).hex()}")
        try:
            if entry.issym():
                temporary.symlink_to(entry.linkname)
            elif entry.islnk():
                if not link_parts or (source := self._path(link_parts)).is_symlink():
                    raise CopyRefused(f"the hard link {entry.name} does not lead to a file in the archive")
                temporary.hardlink_to(source)
            else:
                with archive.extractfile(entry) as content, temporary.open("xb") as file:  # type: ignore[union-attr]
                    temporary.chmod(0o600)
                    while data := content.read(CHUNK_BYTES):
                        self.byte_count += file.write(data)
                os.utime(temporary, (entry.mtime, entry.mtime))
                # Windows cannot replace a read-only file.
                temporary.chmod(entry.mode & 0o777 | (0o200 if self.windows_names else 0))
            temporary.replace(path)
        finally:
            temporary.unlink(missing_ok=True)


def _make_folder(path: Path, mode: int) -> None:
    try:
        path.mkdir(mode)
    except FileExistsError:
        if not stat.S_ISDIR(path.lstat().st_mode):
            raise CopyRefused(f"{path} is not a folder") from None
