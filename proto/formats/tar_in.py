"""Unpacks a tar stream into a folder, in bounded memory.

A file has a temporary name that begins with ".fairway-" until it is complete. Existing folders stay as they are, and
all other existing entries are replaced.
"""

from __future__ import annotations

import errno
import os
import secrets
import stat
import tarfile
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Protocol, Self

from proto.formats import tar_attributes, tar_sparse
from proto.rules.copy_rules import CopyRefused, parts_of, printable

CHUNK_BYTES = 128 << 10
SKIPPED_MAX = 20
_MAGIC = slice(257, 262)  # the position of "ustar" in a tar header


class Incoming(Protocol):
    """Provides a stream of bytes. `read` returns b"" at the end."""

    def read(self, count: int, /) -> bytes: ...


@dataclass
class Unpacking:
    """Unpacks one archive, and counts what it wrote.

    `open_folder` returns a descriptor of the folder with the given path components below the destination. It raises
    FileNotFoundError or NotADirectoryError.

    `owner` maps an entry's user and group to those of the new file, or to None for the current user.

    With `exact`, the destination must be new and the archive complete; devices, extended attributes and ACLs are then
    restored too. With `needs_attributes`, an attribute that the file system rejects is an error, not a warning.
    """

    open_folder: Callable[[Sequence[str]], int]
    owner: Callable[[int, int], tuple[int, int] | None]
    keep_special_bits: bool = False
    exact: bool = False
    needs_attributes: bool = True
    before_file: Callable[[int], None] | None = None  # called with the size of each non-sparse file; may raise OSError
    file_count: int = 0
    byte_count: int = 0
    skipped: list[str] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    _pending_folders: list[tuple[list[str], tarfile.TarInfo]] = field(default_factory=list)  # metadata not set yet

    def unpack(self, incoming: Incoming, first: str | None, name: str) -> None:
        """Unpacks the stream, and renames the top entry `first` to `name`.

        An empty `name` strips that prefix. If `first` is None, all entries keep their names. Raises CopyRefused, or
        OSError with the entry's name as its filename.
        """
        entry_class = _StrictTarInfo if self.exact else tarfile.TarInfo
        try:
            with tarfile.open(fileobj=incoming, mode="r|", bufsize=CHUNK_BYTES, tarinfo=entry_class) as archive:  # type: ignore[call-overload]
                for entry in entries(archive):
                    regions = tar_sparse.regions_of(entry)
                    parts = renamed(parts_of(entry.name), first, name)
                    if parts:
                        self._finish_folders(parts)
                        with errors_naming(entry.name if self.exact else "/".join(parts)):
                            if self.before_file is not None and entry.isreg() and entry.sparse is None:
                                self.before_file(entry.size)
                            self._extract(archive, entry, regions, parts, first, name)
                    if entry.sparse is not None:  # after a large sparse file, tarfile seeks to the wrong offset
                        stored_bytes = sum(length for _, length in regions)
                        archive.offset = entry.offset_data + stored_bytes + -stored_bytes % tarfile.BLOCKSIZE
                if self.exact:
                    _check_nothing_follows(archive)
            self._finish_folders([])
        except (tarfile.TarError, ValueError) as error:
            raise CopyRefused(f"this is no whole tar archive: {error}") from error
        finally:
            with suppress(OSError, CopyRefused):
                self._finish_folders([])

    def _extract(
        self,
        archive: tarfile.TarFile,
        entry: tarfile.TarInfo,
        regions: Sequence[tar_sparse.Region],
        parts: list[str],
        first: str | None,
        name: str,
    ) -> None:
        if entry.isdir():
            self._make_folder(parts, entry)
        elif entry.islnk():
            self._make_hard_link(renamed(parts_of(entry.linkname), first, name), parts)
        elif entry.isreg():
            self._write_file(archive, entry, regions, parts)
        elif entry.issym() or entry.isfifo() or (self.exact and entry.isdev()):
            self._make_special_file(entry, parts)
        else:
            if self.exact:
                self._warn(f"{entry.name} was skipped: its type {entry.type.decode('latin-1')!r} is not known")
            elif len(self.skipped) < SKIPPED_MAX:
                self.skipped.append(printable(entry.name))
            return
        self.file_count += 1

    def _make_folder(self, parts: list[str], entry: tarfile.TarInfo) -> None:
        with self._open(parts[:-1]) as parent_folder:
            try:
                os.mkdir(parts[-1], 0o700, dir_fd=parent_folder)
            except FileExistsError:
                os.close(self.open_folder(parts))  # raises NotADirectoryError if it is not a folder
                if not self.exact:  # with `exact`, it exists only because the archive lists it after its contents
                    return
        self._pending_folders.append((parts, entry))

    def _finish_folders(self, next_parts: list[str]) -> None:
        """Sets the metadata of each new folder once no more entries go into it."""
        while self._pending_folders and next_parts[: len(self._pending_folders[-1][0])] != self._pending_folders[-1][0]:
            parts, entry = self._pending_folders.pop()
            with suppress(*() if self.exact else (OSError,)), errors_naming(entry.name), self._open(parts) as folder:
                self._set_metadata(folder, entry)

    def _write_file(
        self, archive: tarfile.TarFile, entry: tarfile.TarInfo, regions: Sequence[tar_sparse.Region], parts: list[str]
    ) -> None:
        with self._temporary_name(parts) as (folder, temporary):
            descriptor = os.open(
                temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW | os.O_CLOEXEC, 0o600, dir_fd=folder
            )
            try:
                for offset, length in regions:
                    end = offset + length
                    while offset < end:
                        view = memoryview(_read(archive, min(end - offset, CHUNK_BYTES)))
                        if not view:
                            raise tarfile.ReadError("unexpected end of data")
                        while view:
                            written = os.pwrite(descriptor, view, offset)
                            view = view[written:]
                            offset = offset + written
                    self.byte_count += length
                if entry.sparse is not None:
                    os.ftruncate(descriptor, entry.size)
                self._set_metadata(descriptor, entry)
            finally:
                os.close(descriptor)

    def _make_special_file(self, entry: tarfile.TarInfo, parts: list[str]) -> None:
        with self._temporary_name(parts) as (folder, temporary):
            if entry.issym():
                os.symlink(entry.linkname, temporary, dir_fd=folder)
            elif entry.isfifo():
                os.mkfifo(temporary, stat.S_IMODE(entry.mode), dir_fd=folder)
            else:
                kind = stat.S_IFCHR if entry.ischr() else stat.S_IFBLK
                os.mknod(temporary, kind, os.makedev(entry.devmajor, entry.devminor), dir_fd=folder)
            if (owner := self.owner(entry.uid, entry.gid)) is not None:
                os.chown(temporary, *owner, dir_fd=folder, follow_symlinks=False)
            if self.exact:
                descriptor = os.open(temporary, os.O_PATH | os.O_NOFOLLOW | os.O_CLOEXEC, dir_fd=folder)
                try:
                    self._set_attributes(f"/proc/self/fd/{descriptor}", entry)
                    if not entry.issym():
                        Path(f"/proc/self/fd/{descriptor}").chmod(self._mode(entry))
                finally:
                    os.close(descriptor)
            os.utime(temporary, ns=_times(entry), dir_fd=folder, follow_symlinks=False)

    def _set_metadata(self, descriptor: int, entry: tarfile.TarInfo) -> None:
        """Sets a file's metadata. The owner comes first, because chown clears set-user-ID bits and capabilities."""
        if (owner := self.owner(entry.uid, entry.gid)) is not None:
            os.fchown(descriptor, *owner)
        if self.exact:
            self._set_attributes(descriptor, entry)
        os.fchmod(descriptor, self._mode(entry))
        os.utime(descriptor, ns=_times(entry))

    def _set_attributes(self, created_file: int | str, entry: tarfile.TarInfo) -> None:
        for name, value in tar_attributes.attributes_of(entry.pax_headers).items():
            try:
                os.setxattr(created_file, name, value)
            except OSError as error:
                is_required = self.needs_attributes and tar_attributes.is_essential(name)
                if tar_attributes.is_plain_mode(name, value):
                    continue
                if is_required or error.errno in (errno.ENOSPC, errno.EDQUOT):
                    raise OSError(error.errno, f"its attribute {name} cannot be set: {error.strerror}") from error
                self._warn(f"the attribute {name} was skipped: {error.strerror}")

    def _warn(self, warning: str) -> None:
        if len(self.warnings) < SKIPPED_MAX and printable(warning) not in self.warnings:
            self.warnings.append(printable(warning))

    def _make_hard_link(self, source: list[str], parts: list[str]) -> None:
        if not source:
            raise CopyRefused(f"the archive's entry {'/'.join(parts)} is a link to what is not in it")
        with self._open(source[:-1]) as source_folder, self._temporary_name(parts) as (folder, temporary):
            os.link(source[-1], temporary, src_dir_fd=source_folder, dst_dir_fd=folder, follow_symlinks=False)

    def _mode(self, entry: tarfile.TarInfo) -> int:
        return stat.S_IMODE(entry.mode) & (0o7777 if self.keep_special_bits else 0o1777)

    @contextmanager
    def _open(self, parts: Sequence[str]) -> Iterator[int]:
        """Opens a folder. Creates it and its parents if they are missing, since an archive need not list them."""
        try:
            folder = self.open_folder(parts)
        except FileNotFoundError:
            if not parts:
                raise
            with self._open(parts[:-1]) as parent_folder:
                os.mkdir(parts[-1], 0o755, dir_fd=parent_folder)
                owner = self.owner(0, 0)
                if owner is not None:
                    os.chown(parts[-1], *owner, dir_fd=parent_folder, follow_symlinks=False)
            folder = self.open_folder(parts)
        try:
            yield folder
        finally:
            os.close(folder)

    @contextmanager
    def _temporary_name(self, parts: list[str]) -> Iterator[tuple[int, str]]:
        """Yields a folder and a temporary name in it. Renames the new file to `parts`, or removes it on failure."""
        with self._open(parts[:-1]) as folder:
            temporary = f".fairway-{secrets.token_hex(8)}"
            try:
                yield folder, temporary
                os.rename(temporary, parts[-1], src_dir_fd=folder, dst_dir_fd=folder)
            finally:
                with suppress(FileNotFoundError):  # already renamed, unless both names were links to the same file
                    os.unlink(temporary, dir_fd=folder)


class _StrictTarInfo(tarfile.TarInfo):
    """Raises an error for a damaged or missing header, which tarfile would treat as the end of the archive."""

    @classmethod
    def fromtarfile(cls, archive: tarfile.TarFile) -> Self:
        try:
            return super().fromtarfile(archive)
        except tarfile.EOFHeaderError:  # type: ignore[attr-defined]
            raise
        except tarfile.HeaderError as error:
            raise tarfile.ReadError(f"{error} at byte {archive.offset}") from error


def _check_nothing_follows(archive: tarfile.TarFile) -> None:
    """Reads past the end-of-archive block, and raises ReadError if more entries follow."""
    while block := _read(archive, tarfile.BLOCKSIZE):
        if block[_MAGIC] == b"ustar":
            raise tarfile.ReadError("entries follow its end; it is damaged, or several archives were concatenated")


def _read(archive: tarfile.TarFile, count: int) -> bytes:
    assert archive.fileobj is not None
    return archive.fileobj.read(count)


def _times(entry: tarfile.TarInfo) -> tuple[int, int]:
    unix_ns = tar_attributes.time_ns(entry.pax_headers.get("mtime", str(entry.mtime)))
    return unix_ns, unix_ns


@contextmanager
def errors_naming(name: str) -> Iterator[None]:
    """Adds an entry's name to the errors that the block raises."""
    try:
        yield
    except OSError as error:
        raise OSError(error.errno, printable(error.strerror or ""), printable(name)) from error
    except (ValueError, ArithmeticError) as error:
        raise CopyRefused(f"{name}: {error}") from error


def entries(archive: tarfile.TarFile) -> Iterator[tarfile.TarInfo]:
    while (entry := archive.next()) is not None:
        archive.members.clear()  # type: ignore[attr-defined]  # otherwise tarfile keeps every entry
        yield entry


def renamed(parts: list[str], first: str | None, name: str) -> list[str]:
    """Returns an entry's path components with the prefix `first` replaced by `name`. Raises CopyRefused."""
    if first is None:
        return parts
    head = parts_of(first)
    if parts[: len(head)] != head:
        raise CopyRefused(f"the archive's entry {'/'.join(parts)!r} is not below {first!r}")
    return [*([name] if name else []), *parts[len(head) :]]
