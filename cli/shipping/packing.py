"""Packs a file or folder as a single-layer image. The same files give the same digest on every machine.

OWNER_ID is a placeholder uid and gid, which hosts replace with those of the container's user.
"""

from __future__ import annotations

import errno
import hashlib
import os
import stat
import tarfile
import tempfile
from collections import Counter
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import IO

from cli.file_chunks import file_chunks
from cli.printing import humanize
from connection import system
from proto.formats.shipped_files import (
    MOUNT_BYTES_MAX,
    MOUNT_FILES_MAX,
    OWNER_ID,
    TOP,
    archive_ends,
    digest_of,
    documents,
)
from proto.shipped_pb2 import ShippedEntry, ShippedFiles, ShippedTree

CHUNK_BYTES = 128 << 10
IN_MEMORY_BYTES_MAX = 8 << 20
READ_TRIES_MAX = 3  # for a file that changes while it is read
LARGEST_SHOWN = 3
DEPTH_MAX = 100
_EFFECTIVE_IDS = os.access in os.supports_effective_ids
# Version control and file manager metadata: no container needs it, and it changes constantly.
LEFT_OUT = frozenset({b".git", b".hg", b".svn", b".DS_Store"})


class CannotPack(Exception):
    """Reports which file cannot be packed, and why."""


class NotReadable(CannotPack):
    """Reports a path that the current user may not read."""


class TooLarge(CannotPack):
    """Reports that a mount exceeds the size or file limit, and names its largest parts."""


@dataclass(frozen=True)
class PackEntry:
    """Describes one entry to pack. `path` is relative to the root, and empty for the root itself."""

    path: bytes
    info: os.stat_result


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
        )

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
    path: Path, display_name: str, owners: frozenset[int] | None = None, mount_points: Iterable[Path] = ()
) -> PackedFiles:
    """Packs a file or folder, which messages refer to as `display_name`.

    Files owned by `owners` (by default the current user) will belong to the container's user. `mount_points` are
    subfolders to add if they are missing. Raises CannotPack, or OSError if the path does not exist.
    """
    owners = own_users() if owners is None else owners
    if path.is_dir():
        entries, skipped_paths = _scan_folder(path, display_name)
        return _pack_entries(path, display_name, entries, "", owners, skipped_paths, mount_points)
    info = path.stat()
    if not stat.S_ISREG(info.st_mode):
        raise CannotPack(f"{display_name} is neither a file nor a folder")
    _check_size([PackEntry(b"", info)], display_name)
    return _pack_entries(path, display_name, [PackEntry(b"", info)], path.name, owners, [])


def pack_file(path: Path) -> PackedFiles:
    """Packs a file that is not for a mount, so the caller limits its size. Raises as `pack` does."""
    return _pack_entries(path, str(path), [PackEntry(b"", path.stat())], path.name, own_users(), [])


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


def _scan_folder(root: Path, display_name: str) -> tuple[list[PackEntry], list[str]]:
    """Returns a folder's entries in packing order, and the special files that are skipped."""
    entries = [PackEntry(b"", root.stat())]
    skipped_paths = list[str]()
    unreadable_paths = list[str]()

    def scan(folder: bytes, path: bytes, depth: int) -> None:
        if depth > DEPTH_MAX:
            raise CannotPack(f"{display_name}/{os.fsdecode(path)} is nested more than {DEPTH_MAX} folders deep")
        try:
            with os.scandir(folder) as listing:
                names = sorted(entry.name for entry in listing)
        except PermissionError:
            unreadable_paths.append(os.fsdecode(path) or ".")
            return
        for name in names:
            if name in LEFT_OUT:
                continue
            relative = (path + b"/" if path else b"") + name
            absolute = folder + b"/" + name
            info = os.lstat(absolute)
            if stat.S_ISREG(info.st_mode) and not os.access(absolute, os.R_OK, effective_ids=_EFFECTIVE_IDS):
                unreadable_paths.append(os.fsdecode(relative))
            elif stat.S_ISREG(info.st_mode) or stat.S_ISLNK(info.st_mode) or stat.S_ISDIR(info.st_mode):
                entries.append(PackEntry(relative, info))
                if len(entries) > MOUNT_FILES_MAX:
                    _refuse_file_count(root, display_name)
                if stat.S_ISDIR(info.st_mode):
                    scan(absolute, relative, depth + 1)
            else:
                skipped_paths.append(os.fsdecode(relative))

    scan(os.fsencode(os.path.realpath(root)), b"", 0)
    if unreadable_paths:
        more_text = f" and {len(unreadable_paths) - 1} more" if len(unreadable_paths) > 1 else ""
        raise NotReadable(f"{display_name}/{unreadable_paths[0]}{more_text}: permission denied")
    _check_size(entries, display_name)
    return entries, skipped_paths


def _check_size(entries: list[PackEntry], display_name: str) -> None:
    sizes = Counter[bytes]()
    for entry in entries:
        if stat.S_ISREG(entry.info.st_mode):
            sizes[entry.path.split(b"/")[0]] += entry.info.st_size
    total = sum(sizes.values())
    if total > MOUNT_BYTES_MAX:
        raise TooLarge(
            f"{display_name} has {humanize.size(total)}; the maximum for a deploy is {humanize.size(MOUNT_BYTES_MAX)}"
            + _largest(
                [(os.fsdecode(name), humanize.size(size)) for name, size in sizes.most_common(LARGEST_SHOWN) if name]
            )
        )


def _refuse_file_count(root: Path, display_name: str) -> None:
    """Raises TooLarge, after a bounded count to find the subfolders with the most files."""
    counts = Counter[str]()
    for top in sorted(root.iterdir()):
        for _, folders, files in os.walk(top):
            counts[top.name] += len(folders) + len(files)
            if counts[top.name] > 10 * MOUNT_FILES_MAX:
                break
    parts = [(name, f"{count} files") for name, count in counts.most_common(LARGEST_SHOWN) if count]
    raise TooLarge(
        f"{display_name} has more than {MOUNT_FILES_MAX} files, which is the most that a mount may have"
        f"{_largest(parts)}"
    )


def _largest(parts: list[tuple[str, str]]) -> str:
    return f" (largest: {', '.join(f'{name} {size}' for name, size in parts)})" if parts else ""


def _pack_entries(
    root: Path,
    display_name: str,
    entries: list[PackEntry],
    file: str,
    owners: frozenset[int],
    skipped_paths: list[str],
    mount_points: Iterable[Path] = (),
) -> PackedFiles:
    base = os.fsencode(os.path.realpath(root))
    with _LayerWriter() as writer:
        if file:
            writer.add(b"", ShippedEntry.KIND_FOLDER, 0o755, OWNER_ID, OWNER_ID)
        for entry in entries:
            uid, gid, mode = _attributes(entry.info, owners)
            path = os.fsencode(file) or entry.path
            source = base + (b"/" + entry.path if entry.path else b"")
            name = f"{display_name}/{os.fsdecode(entry.path)}" if entry.path else display_name
            try:
                if stat.S_ISDIR(entry.info.st_mode):
                    writer.add(path, ShippedEntry.KIND_FOLDER, mode, uid, gid)
                elif stat.S_ISLNK(entry.info.st_mode):
                    target = os.readlink(source).replace(os.sep.encode(), b"/")  # noqa: PTH115 - bytes
                    writer.add(path, ShippedEntry.KIND_LINK, 0o777, uid, gid, target)
                else:
                    bytes_max = max(MOUNT_BYTES_MAX, entry.info.st_size)  # it may have grown since its size was checked
                    writer.add_file(path, mode, uid, gid, source, name, bytes_max)
            except FileNotFoundError:
                raise CannotPack(f"{name} disappeared while it was packed; try again") from None
            except OSError as error:
                if error.errno in (errno.EACCES, errno.EPERM):
                    raise NotReadable(f"{name}: permission denied") from None
                raise CannotPack(f"{name}: {error.strerror}") from None
        writer.add_folders(mount_points)
        return writer.packed(file, skipped_paths)


def _attributes(info: os.stat_result, owners: frozenset[int]) -> tuple[int, int, int]:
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
        self._tree.entries.add(path=path, kind=kind, mode=mode, uid=uid, gid=gid, content=content)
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

    def add_file(
        self, path: bytes, mode: int, uid: int, gid: int, source_path: bytes, display_name: str, bytes_max: int
    ) -> None:
        """Adds a consistent copy of a file, retrying if it changes while it is read."""
        for _ in range(READ_TRIES_MAX):
            with tempfile.SpooledTemporaryFile(max_size=IN_MEMORY_BYTES_MAX) as copy:
                descriptor = os.open(source_path, system.open_flags("O_RDONLY", "O_NOFOLLOW", "O_NONBLOCK", "O_BINARY"))
                with os.fdopen(descriptor, "rb") as file:
                    stat_before = os.fstat(descriptor)
                    hasher = hashlib.sha256()
                    size_bytes = 0
                    while (data := file.read(CHUNK_BYTES)) and size_bytes <= bytes_max:
                        hasher.update(data)
                        copy.write(data)
                        size_bytes += len(data)
                    stat_after = os.fstat(descriptor)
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
