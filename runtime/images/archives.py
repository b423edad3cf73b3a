"""Reads OCI layout and `docker save` archives, plain or gzipped, without extracting them.

No file is ever written under a name from the archive. Sizes, digests and platform are verified before use. Everything
except `open_archive` blocks and runs in a thread.
"""

from __future__ import annotations

import gzip
import posixpath
import tarfile
import tempfile
import zlib
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import IO

import trio

from runtime.errors import InvalidImage
from runtime.images import archive_layouts
from runtime.images import manifests as image_model
from runtime.images.layers import CHUNK_BYTES, GZIP_MAGIC, verify_layer
from runtime.images.manifests import Blob

MEMBERS_MAX = 100_000
ARCHIVE_BYTES_MAX = 64 * 1024**3


@dataclass(frozen=True)
class Part:
    """Locates a member in the uncompressed archive."""

    offset_bytes: int
    size_bytes: int


class Archive:
    """Reads an open archive's members by their normalised names."""

    def __init__(self, file: IO[bytes], locations: dict[str, Part]) -> None:
        self._file = file
        self._locations = locations

    def has(self, name: str) -> bool:
        return name in self._locations

    def part(self, name: str) -> Part:
        """Locates a member. Raises InvalidImage if it is missing."""
        location = self._locations.get(posixpath.normpath(name))
        if location is None:
            raise InvalidImage(f"the archive lacks {name}; it is damaged or was not written completely")
        return location

    def document(self, name: str) -> bytes:
        """Reads a small member into memory."""
        location = self.part(name)
        if location.size_bytes > image_model.DOCUMENT_BYTES_MAX:
            raise InvalidImage(f"{name} has {location.size_bytes} bytes, more than a document may have")
        return b"".join(self.chunks(location))

    def chunks(self, location: Part) -> Iterator[bytes]:
        """Yields a member's bytes. Raises InvalidImage if the archive is truncated."""
        self._file.seek(location.offset_bytes)
        remaining_bytes = location.size_bytes
        while remaining_bytes > 0:
            data = self._file.read(min(CHUNK_BYTES, remaining_bytes))
            if not data:
                raise InvalidImage("the archive ends early: it is truncated")
            remaining_bytes -= len(data)
            yield data


@asynccontextmanager
async def open_archive(
    path: Path, folder: Path, on_progress: Callable[[int], None] | None = None
) -> AsyncIterator[Archive]:
    """Opens an archive, first decompressing a gzipped one to a temporary file in `folder`.

    `on_progress` receives the size so far and may raise to abort. Raises InvalidImage, or OSError on a full disk.
    """
    with path.open("rb") as raw_file, tempfile.TemporaryFile(dir=_ensure_folder(folder)) as temporary:
        file: IO[bytes] = raw_file
        if raw_file.read(2) == GZIP_MAGIC:
            file = temporary
            raw_file.seek(0)
            source = gzip.GzipFile(fileobj=raw_file)
            while data := await trio.to_thread.run_sync(_read_decompressed, source):
                if on_progress is not None:
                    on_progress(source.tell())
                await trio.to_thread.run_sync(temporary.write, data)
        yield Archive(file, await trio.to_thread.run_sync(_index, file))


def check(archive: Archive, name: str | None, architecture: str) -> list[archive_layouts.ArchiveImage]:
    """Verifies every blob and returns the images that this host can run."""
    images = archive_layouts.images(archive, name, architecture)
    verified_layers: set[tuple[str, Blob, str]] = set()
    for image in images:
        config = image_model.parse_config(image.documents[image.manifest.config.digest])
        image_model.check_platform(config, architecture)
        image_model.check_layers(image.manifest, config)
        for layer, diff_id in zip(image.manifest.layers, config.diff_ids, strict=True):
            member = image.members[layer.digest]
            if (member, layer, diff_id) not in verified_layers:
                verify_layer(archive.chunks(archive.part(member)), layer, diff_id)
                verified_layers.add((member, layer, diff_id))
    return images


def _ensure_folder(folder: Path) -> Path:
    folder.mkdir(parents=True, exist_ok=True, mode=0o700)
    return folder


def _read_decompressed(source: gzip.GzipFile) -> bytes:
    try:
        data = source.read(CHUNK_BYTES)
    except EOFError:
        raise InvalidImage("the archive ends early: it is truncated") from None
    except (gzip.BadGzipFile, zlib.error) as error:
        raise InvalidImage(f"the archive's compression is damaged: {error}") from None
    if source.tell() > ARCHIVE_BYTES_MAX:
        raise InvalidImage(f"the archive unpacks to more than {ARCHIVE_BYTES_MAX} bytes")
    return data


def _index(file: IO[bytes]) -> dict[str, Part]:
    """Locates every regular file, and resolves the links that `docker save` writes."""
    file.seek(0)
    locations: dict[str, Part] = {}
    links: dict[str, str] = {}
    size_bytes = _size_bytes(file)
    try:
        with tarfile.open(fileobj=file, mode="r:") as tar:
            for count, member in enumerate(tar):
                if count >= MEMBERS_MAX:
                    raise InvalidImage(f"the archive has more than {MEMBERS_MAX} members")
                name = posixpath.normpath(member.name)
                if name.startswith(("/", "..")):
                    raise InvalidImage(f"the archive names a file outside of itself: {member.name}")
                if member.isreg():
                    if member.offset_data + member.size > size_bytes:
                        raise InvalidImage("the archive ends early: it is truncated")
                    locations[name] = Part(member.offset_data, member.size)
                elif member.issym():
                    links[name] = posixpath.normpath(f"{posixpath.dirname(name)}/{member.linkname}")
                elif member.islnk():
                    links[name] = posixpath.normpath(member.linkname)
    except tarfile.TarError as error:
        raise InvalidImage(f"this is not an image archive, or it is truncated: {error}") from None
    for name, target in links.items():
        if target in locations:
            locations.setdefault(name, locations[target])
    return locations


def _size_bytes(file: IO[bytes]) -> int:
    size_bytes = file.seek(0, 2)
    file.seek(0)
    return size_bytes
