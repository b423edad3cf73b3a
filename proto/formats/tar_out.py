"""Packs a file or folder into a tar archive (POSIX.1-2001 pax) as a stream, in bounded memory.

It opens everything through descriptors, and follows no link below the top. So a concurrent change to the tree cannot
bring outside files into the archive.
"""

from __future__ import annotations

import errno
import itertools
import os
import stat
import tarfile
from collections.abc import Callable, Collection, Generator, Iterator
from dataclasses import dataclass, field

from proto.formats import tar_attributes, tar_sparse
from proto.rules.copy_rules import CopyRefused, printable

CHUNK_BYTES = 128 << 10
DEPTH_MAX = 200  # each level holds a descriptor
HARD_LINKS_MAX = 1_000_000  # the most files that are tracked while some of their hard links are not packed yet
REGIONS_MAX = 250_000  # data regions in a sparse file
WARNINGS_MAX = 20
_SUBVOLUME_INODE = 256  # the inode number of every btrfs subvolume's top folder
_DEVICES = {stat.S_IFCHR: tarfile.CHRTYPE, stat.S_IFBLK: tarfile.BLKTYPE}
_KINDS = {
    stat.S_IFREG: tarfile.REGTYPE,
    stat.S_IFDIR: tarfile.DIRTYPE,
    stat.S_IFLNK: tarfile.SYMTYPE,
    stat.S_IFIFO: tarfile.FIFOTYPE,
}
Owner = Callable[[int, int], tuple[int, int]]


def same_owner(user: int, group: int) -> tuple[int, int]:
    """Keeps the user and group ids of the file system."""
    return user, group


@dataclass
class Packing:
    """Packs one archive.

    `owner` maps a file's user and group to those in the archive. Folders on the file systems in `left_out` (st_dev) are
    skipped, except for the top one. `exact` also keeps devices, holes, extended attributes, ACLs and nanoseconds;
    `warnings` then lists what an archive cannot hold.
    """

    owner: Owner = same_owner
    left_out: Collection[int] = ()
    exact: bool = False
    warnings: list[str] = field(default_factory=list)
    # Maps (device, inode) to the file's first name in the archive, and the number of its names not seen yet.
    _links: dict[tuple[int, int], tuple[str, int]] = field(default_factory=dict)

    def pack(self, descriptor: int, name: str) -> Generator[bytes, None, None]:
        """Streams an archive that holds the target of an O_PATH descriptor as `name`.

        All chunks but the last have CHUNK_BYTES. The descriptor is closed when the generator ends or is closed. Raises
        OSError or CopyRefused.
        """

        def chunks() -> Generator[bytes, None, None]:
            try:
                yield b""
                yield from in_chunks(self._entry(os.dup(descriptor), name, 0))
            finally:
                os.close(descriptor)

        generator = chunks()
        next(generator)  # closing a generator that has not started runs none of its code
        return generator

    def single(self, descriptor: int, name: str) -> Iterator[bytes]:
        """Yields one entry for `in_chunks`, without a folder's content. The O_PATH descriptor stays open."""
        if (header := self._header(descriptor, os.fstat(descriptor), name)) is not None:
            yield from self._file(descriptor, header) if header.type == tarfile.REGTYPE else [packed_header(header)]

    def _entry(self, descriptor: int, name: str, depth: int, parent_device: int = 0) -> Iterator[bytes]:
        try:
            info = os.fstat(descriptor)
            if depth and stat.S_ISDIR(info.st_mode) and info.st_dev in self.left_out:
                return
            header = self._header(descriptor, info, name)
            if header is None:
                return
            if stat.S_ISREG(info.st_mode) and header.type == tarfile.REGTYPE:
                yield from self._file(descriptor, header)
                return
            if (
                depth
                and stat.S_ISDIR(info.st_mode)
                and info.st_ino == _SUBVOLUME_INODE
                and info.st_dev != parent_device
            ):
                self._warn(f"{name} is a btrfs subvolume; the archive has it as a plain folder")
            yield packed_header(header)
            if stat.S_ISDIR(info.st_mode):
                yield from self._folder(descriptor, name, depth, info.st_dev)
        finally:
            os.close(descriptor)

    def _header(self, descriptor: int, info: os.stat_result, name: str) -> tarfile.TarInfo | None:
        kind = (_KINDS | _DEVICES if self.exact else _KINDS).get(stat.S_IFMT(info.st_mode))
        if kind is None:
            self._warn(f"{name} was skipped: it is a socket")
            return None
        header = tarfile.TarInfo(name)
        header.type = kind
        header.mode = stat.S_IMODE(info.st_mode)
        header.mtime = max(info.st_mtime_ns // 1_000_000_000, 0)
        header.uid, header.gid = self.owner(info.st_uid, info.st_gid)
        if kind != tarfile.DIRTYPE and (first_name := self._first_name(info, name)):
            header.type = tarfile.LNKTYPE
            header.linkname = first_name
            return header
        if kind == tarfile.SYMTYPE:
            header.linkname = os.readlink("", dir_fd=descriptor)
        elif kind in _DEVICES.values():
            header.devmajor = os.major(info.st_rdev)
            header.devminor = os.minor(info.st_rdev)
        if self.exact:
            records = tar_attributes.records_of(_attributes(descriptor))
            header.pax_headers = {"mtime": tar_attributes.time_text(info.st_mtime_ns), **records}
        return header

    def _first_name(self, info: os.stat_result, name: str) -> str:
        """Returns the name under which a hard-linked file is already in the archive, or ""."""
        if info.st_nlink < 2:
            return ""
        first_name, unseen_count = self._links.pop((info.st_dev, info.st_ino), ("", info.st_nlink))
        if unseen_count > 1 and len(self._links) < HARD_LINKS_MAX:
            self._links[info.st_dev, info.st_ino] = first_name or name, unseen_count - 1
        elif unseen_count > 1 and self.exact:
            raise CopyRefused(f"{name}: an archive cannot keep the hard links of more than {HARD_LINKS_MAX:,} files")
        return first_name

    def _file(self, descriptor: int, header: tarfile.TarInfo) -> Iterator[bytes]:
        """Yields the header and exactly as many bytes as it states, even if the file grows or shrinks meanwhile."""
        file_descriptor = os.open(
            f"/proc/self/fd/{descriptor}", os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC | os.O_NOCTTY
        )
        try:
            header.size = os.fstat(file_descriptor).st_size
            regions = self._regions(file_descriptor, header) if self.exact else [(0, header.size)]
            stored_bytes = sum(length for _, length in regions)
            yield packed_header(header) if stored_bytes == header.size else tar_sparse.head(header, regions)
            for offset, length in regions:
                end = offset + length
                while offset < end:
                    count = min(end - offset, CHUNK_BYTES)
                    data = os.pread(file_descriptor, count, offset) or bytes(count)
                    offset += len(data)
                    yield data
            yield bytes(-stored_bytes % tarfile.BLOCKSIZE)
        finally:
            os.close(file_descriptor)

    def _regions(self, file: int, header: tarfile.TarInfo) -> list[tar_sparse.Region]:
        """Returns the file's data regions, aligned to tar blocks."""
        regions: list[tar_sparse.Region] = []
        end = 0
        while end < header.size:
            try:
                start = os.lseek(file, end, os.SEEK_DATA)
                end = os.lseek(file, start, os.SEEK_HOLE)
            except OSError as error:
                if error.errno == errno.ENXIO:  # only a hole follows
                    break
                raise
            if len(regions) == REGIONS_MAX:
                self._warn(f"{header.name} has more than {REGIONS_MAX:,} holes; the archive has zeros for the others")
                end = header.size
            start = start - start % tarfile.BLOCKSIZE
            end = min(end + -end % tarfile.BLOCKSIZE, header.size)
            if start < end:
                regions.append((start, end - start))
        return regions

    def _warn(self, warning: str) -> None:
        if self.exact and len(self.warnings) < WARNINGS_MAX:
            self.warnings.append(printable(warning))

    def _folder(self, descriptor: int, name: str, depth: int, device: int) -> Iterator[bytes]:
        if depth >= DEPTH_MAX:
            raise CopyRefused(f"{name} is nested more than {DEPTH_MAX} folders deep")
        folder_descriptor = os.open(f"/proc/self/fd/{descriptor}", os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        try:
            with os.scandir(folder_descriptor) as entries:
                for entry in entries:
                    try:
                        child_descriptor = os.open(
                            entry.name, os.O_PATH | os.O_NOFOLLOW | os.O_CLOEXEC, dir_fd=folder_descriptor
                        )
                    except FileNotFoundError:
                        continue  # removed meanwhile
                    yield from self._entry(child_descriptor, f"{name}/{entry.name}", depth + 1, device)
        finally:
            os.close(folder_descriptor)


def in_chunks(entries: Iterator[bytes]) -> Generator[bytes, None, None]:
    """Yields the packed entries and the end-of-archive marker, in chunks of CHUNK_BYTES."""
    buffer = bytearray()
    for piece in itertools.chain(entries, [bytes(2 * tarfile.BLOCKSIZE)]):
        buffer += piece
        while len(buffer) >= CHUNK_BYTES:
            yield bytes(buffer[:CHUNK_BYTES])
            del buffer[:CHUNK_BYTES]
    yield bytes(buffer)


def _attributes(descriptor: int) -> dict[str, bytes]:
    path = f"/proc/self/fd/{descriptor}"
    attributes = {}
    try:
        names = os.listxattr(path)
    except OSError as error:
        if error.errno == errno.ENOTSUP:
            return {}
        raise
    for name in names:
        try:
            attributes[name] = os.getxattr(path, name)
        except OSError as error:
            if error.errno != errno.ENODATA:  # removed meanwhile
                raise
    return attributes


def packed_header(header: tarfile.TarInfo) -> bytes:
    return header.tobuf(tarfile.PAX_FORMAT, "utf-8", "surrogateescape")
