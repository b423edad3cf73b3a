"""Packs a file or folder as a single-layer image. The same files give the same digest on every machine.

OWNER_ID is a placeholder uid and gid, which hosts replace with those of the container's user.
"""

from __future__ import annotations

import errno
import hashlib
import io
import itertools
import os
import stat
import tarfile
import tempfile
from collections import Counter
from collections.abc import Container, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import IO

from cli.file_chunks import file_chunks
from cli.printing import humanize
from cli.shipping.scanning import CannotPack, NotReadable, PackEntry, Source
from connection import system
from proto.formats.project_folders import FACTS
from proto.formats.shipped_files import (
    MOUNT_BYTES_MAX,
    MOUNT_FILES_MAX,
    OWNER_ID,
    TOP,
    archive_ends,
    digest_of,
    documents,
)
from proto.shipped_pb2 import ProjectFacts, ShippedEntry, ShippedFiles, ShippedTree

CHUNK_BYTES = 128 << 10
IN_MEMORY_BYTES_MAX = 8 << 20
READ_TRIES_MAX = 3  # for a file that changes while it is read
LARGEST_SHOWN = 3


class TooLarge(CannotPack):
    """Reports that a mount exceeds the size or file limit, and names its largest parts."""


@dataclass(eq=False)
class PackedFiles:
    """Holds files that are ready to upload. The caller must close it."""

    digest: str
    tree: ShippedTree
    manifest: bytes
    config: bytes
    layer: IO[bytes]
    file: str  # the name of a single packed file, or "" for a folder
    file_count: int = 0
    size_bytes: int = 0
    left_out: list[str] = field(default_factory=list)  # sockets and devices

    def shipped(self, source: str) -> ShippedFiles:
        """Returns a mount's reference to these files. `source` is the path as written in the Compose file."""
        return ShippedFiles(
            digest=self.digest,
            source=source,
            file=self.file,
            file_count=self.file_count,
            size_bytes=self.size_bytes,
            in_git=self.tree.facts.git == ProjectFacts.GIT_USED and self._committed_count == self._file_and_link_count,
        )

    @property
    def _committed_count(self) -> int:
        return len(self.tree.facts.tracked) - len(self.tree.facts.uncommitted)

    @property
    def _file_and_link_count(self) -> int:
        return sum(entry.kind != ShippedEntry.KIND_FOLDER for entry in self.tree.entries)

    def close(self) -> None:
        """Discards the temporary layer file."""
        self.layer.close()

    def archive(self) -> Iterator[bytes]:
        """Yields an OCI image layout archive in chunks."""
        head, tail = archive_ends(self.manifest, self.config)
        yield head
        yield from file_chunks(self.layer)
        yield tail


def pack(
    path: Path,
    display_name: str,
    owners: frozenset[int] | None = None,
    mount_points: Iterable[Path] = (),
    hidden: Container[bytes] = (),
) -> PackedFiles:
    """Packs a file or folder, which messages refer to as `display_name`.

    Files owned by `owners` (by default the current user) will belong to the container's user. `mount_points` are
    subfolders to add if they are missing, and `hidden` those whose content is left out. Raises CannotPack, or OSError
    if the path does not exist.
    """
    source = Source(path, display_name)
    entries = within_limits(source, source.entries(lambda folder: folder not in hidden))
    source.check_readable(entries)
    return pack_entries(source, entries, owners, mount_points)


def pack_file(path: Path) -> PackedFiles:
    """Packs a file that is not for a mount, so the caller limits its size. Raises as `pack` does."""
    source = Source(path, str(path))
    return pack_entries(source, source.entries())


def pack_empty_file(name: str) -> PackedFiles:
    """Packs an empty file that only the container's user may read, since such files often store certificates."""
    with _LayerWriter() as writer:
        writer.add(b"", ShippedEntry.KIND_FOLDER, 0o755, OWNER_ID, OWNER_ID)
        writer.add(os.fsencode(name), ShippedEntry.KIND_FILE, 0o600, OWNER_ID, OWNER_ID, hashlib.sha256().digest())
        return writer.packed(name, [])


def pack_empty_folder(mount_points: Iterable[Path] = ()) -> PackedFiles:
    """Packs an empty folder owned by the container's user."""
    with _LayerWriter() as writer:
        writer.add(b"", ShippedEntry.KIND_FOLDER, 0o755, OWNER_ID, OWNER_ID)
        writer.add_folders(mount_points)
        return writer.packed("", [])


def own_users() -> frozenset[int]:
    """Returns the current user's id and, under sudo, the invoking user's too."""
    users = {system.user_id()}
    sudo_uid = os.environ.get("SUDO_UID", "")
    if system.user_id() == 0 and sudo_uid.isdigit():
        users.add(int(sudo_uid))
    return frozenset(users)


def within_limits(source: Source, entries: Iterable[PackEntry]) -> list[PackEntry]:
    """Returns the entries. Raises TooLarge if they are more than a mount may have."""
    listed = [*itertools.islice(entries, 10 * MOUNT_FILES_MAX)]
    counts, sizes = Counter[str](), Counter[str]()
    for entry in listed:
        top = "" if source.file else os.fsdecode(entry.path.partition(b"/")[0])
        counts[top] += b"/" in entry.path
        sizes[top] += entry.size_bytes
    if len(listed) > MOUNT_FILES_MAX:
        parts = [(name, f"{count} files") for name, count in counts.most_common(LARGEST_SHOWN) if count]
        limit_text = f"has more than {MOUNT_FILES_MAX} files, which is the most that a mount may have"
    elif sizes.total() > MOUNT_BYTES_MAX:
        parts = [(name, humanize.size(size)) for name, size in sizes.most_common(LARGEST_SHOWN) if name]
        limit_text = f"has {humanize.size(sizes.total())}; the maximum for a deploy is {humanize.size(MOUNT_BYTES_MAX)}"
    else:
        return listed
    raise TooLarge(f"{source.display_name} {limit_text}{_largest(parts)}")


def _largest(parts: list[tuple[str, str]]) -> str:
    return f" (largest: {', '.join(f'{name} {size}' for name, size in parts)})" if parts else ""


def pack_entries(
    source: Source,
    entries: Iterable[PackEntry],
    owners: frozenset[int] | None = None,
    mount_points: Iterable[Path] = (),
    facts: ProjectFacts | None = None,
) -> PackedFiles:
    """Packs these entries of the source, and the facts by which a host updates a volume. Raises CannotPack."""
    owners = own_users() if owners is None else owners
    with _LayerWriter() as writer:
        if source.file:
            writer.add(b"", ShippedEntry.KIND_FOLDER, 0o755, OWNER_ID, OWNER_ID)
        for entry in entries:
            uid, gid, mode = attributes(entry.info, owners)
            name = source.name_of(entry.path)
            with errors_naming(name):
                if entry.is_folder:
                    writer.add(entry.path, ShippedEntry.KIND_FOLDER, mode, uid, gid)
                elif stat.S_ISLNK(entry.info.st_mode):
                    writer.add(entry.path, ShippedEntry.KIND_LINK, 0o777, uid, gid, link_target(source, entry))
                else:
                    bytes_max = max(MOUNT_BYTES_MAX, entry.info.st_size)  # it may have grown since its size was checked
                    writer.add_file(entry.path, mode, uid, gid, source.location(entry.path), name, bytes_max)
        writer.add_folders(mount_points)
        if facts is not None:
            writer.add_facts(facts)
        return writer.packed(source.file, [*source.special_files])


@contextmanager
def errors_naming(name: str) -> Iterator[None]:
    """Turns an error in reading a file into CannotPack."""
    try:
        yield
    except FileNotFoundError:
        raise CannotPack(f"{name} disappeared while it was packed; try again") from None
    except OSError as error:
        if error.errno in (errno.EACCES, errno.EPERM):
            raise NotReadable(f"{name}: permission denied") from None
        raise CannotPack(f"{name}: {error.strerror}") from None


def link_target(source: Source, entry: PackEntry) -> bytes:
    return os.readlink(source.location(entry.path)).replace(os.sep.encode(), b"/")  # noqa: PTH115 - bytes


def opened(location: bytes) -> io.BufferedReader:
    """Opens a file without following a link. Raises OSError."""
    return os.fdopen(os.open(location, system.open_flags("O_RDONLY", "O_NOFOLLOW", "O_NONBLOCK", "O_BINARY")), "rb")


def attributes(info: os.stat_result, owners: frozenset[int]) -> tuple[int, int, int]:
    """Returns the uid, gid and mode to store for a file.

    On the user's own files, the group write bit depends on the umask at checkout, so it is cleared unless the file is
    world-writable.
    """
    mode = system.file_mode(info.st_mode)
    if info.st_uid not in owners:
        return info.st_uid, info.st_gid, mode
    if not mode & stat.S_IWOTH:
        mode &= ~stat.S_IWGRP
    return OWNER_ID, OWNER_ID, mode


class _LayerWriter:
    """Writes the layer and records its entries."""

    def __init__(self) -> None:
        self._file = tempfile.SpooledTemporaryFile(max_size=IN_MEMORY_BYTES_MAX)  # noqa: SIM115 - see __exit__
        self._tree = ShippedTree()
        self._file_count = 0
        self._size_bytes = 0

    def __enter__(self) -> _LayerWriter:
        return self

    def __exit__(self, kind: object, *_: object) -> None:
        if kind is not None:
            self._file.close()  # on success, PackedFiles owns the file

    def add(
        self,
        path: bytes,
        kind: ShippedEntry.Kind.ValueType,
        mode: int,
        uid: int,
        gid: int,
        content: bytes = b"",
        data: bytes | IO[bytes] = b"",
        size_bytes: int = 0,
    ) -> None:
        """Adds an entry. `content` is the ShippedEntry field (a hash or link target); `data` is a file's content."""
        self._tree.entries.add(
            path=path, kind=kind, mode=mode, uid=uid, gid=gid, content=content, size_bytes=size_bytes
        )
        entry = tarfile.TarInfo(f"{TOP}/{os.fsdecode(path)}" if path else TOP)
        entry.mode = mode
        entry.uid = uid
        entry.gid = gid
        entry.size = size_bytes
        if kind == ShippedEntry.KIND_FOLDER:
            entry.type = tarfile.DIRTYPE
        elif kind == ShippedEntry.KIND_LINK:
            entry.type = tarfile.SYMTYPE
            entry.linkname = os.fsdecode(content)
        else:
            self._file_count += 1
            self._size_bytes += size_bytes
        self._file.write(entry.tobuf(tarfile.PAX_FORMAT, "utf-8", "surrogateescape"))
        if not isinstance(data, bytes):
            while chunk := data.read(CHUNK_BYTES):
                self._file.write(chunk)
            self._file.write(bytes(-size_bytes % tarfile.BLOCKSIZE))

    def add_folders(self, paths: Iterable[Path]) -> None:
        """Adds missing folders and their parents, unless a link or a file is in the way."""
        kinds = {entry.path: entry.kind for entry in self._tree.entries}
        for path in sorted({os.fsencode(folder.as_posix()) for leaf in paths for folder in (leaf, *leaf.parents[:-1])}):
            if path not in kinds and kinds.get(path.rpartition(b"/")[0]) == ShippedEntry.KIND_FOLDER:
                kinds[path] = ShippedEntry.KIND_FOLDER
                self.add(path, ShippedEntry.KIND_FOLDER, 0o755, OWNER_ID, OWNER_ID)

    def add_facts(self, facts: ProjectFacts) -> None:
        self._tree.facts.CopyFrom(facts)
        data = facts.SerializeToString(deterministic=True)
        entry = tarfile.TarInfo(FACTS)
        entry.uid = entry.gid = OWNER_ID  # hosts learn the container's user from this
        entry.size = len(data)
        self._file.write(entry.tobuf(tarfile.PAX_FORMAT) + data + bytes(-len(data) % tarfile.BLOCKSIZE))

    def add_file(
        self, path: bytes, mode: int, uid: int, gid: int, source_path: bytes, display_name: str, bytes_max: int
    ) -> None:
        """Adds a consistent copy of a file, retrying if it changes while it is read."""
        for _ in range(READ_TRIES_MAX):
            with tempfile.SpooledTemporaryFile(max_size=IN_MEMORY_BYTES_MAX) as copy:
                with opened(source_path) as file:
                    stat_before = os.fstat(file.fileno())
                    hasher = hashlib.sha256()
                    size_bytes = 0
                    while (data := file.read(CHUNK_BYTES)) and size_bytes <= bytes_max:
                        hasher.update(data)
                        copy.write(data)
                        size_bytes += len(data)
                    stat_after = os.fstat(file.fileno())
                if (
                    stat_before.st_mtime_ns == stat_after.st_mtime_ns
                    and stat_before.st_size == stat_after.st_size == size_bytes
                ):
                    copy.seek(0)
                    self.add(path, ShippedEntry.KIND_FILE, mode, uid, gid, hasher.digest(), copy, size_bytes)
                    return
        raise CannotPack(f"{display_name} changes while it is packed: something writes to it")

    def packed(self, file: str, left_out: list[str]) -> PackedFiles:
        self._file.write(bytes(2 * tarfile.BLOCKSIZE))
        layer_bytes = self._file.tell()
        hasher = hashlib.sha256()
        self._file.seek(0)
        while data := self._file.read(CHUNK_BYTES):
            hasher.update(data)
        manifest, config = documents(f"sha256:{hasher.hexdigest()}", layer_bytes)
        self._tree.digest = digest_of(manifest)
        return PackedFiles(
            self._tree.digest,
            self._tree,
            manifest,
            config,
            self._file,
            file,
            self._file_count,
            self._size_bytes,
            left_out,
        )
