"""Includes project files in backups: the state holds only their digests, and a disaster may leave no other copy.

Project files are the files beside a Compose file that its services mount. They are stored as container images.
"""

from __future__ import annotations

import contextlib
import errno
import logging
import math
import tempfile
from collections.abc import AsyncIterator, Iterator, Mapping
from pathlib import Path
from typing import BinaryIO

import trio

from daemon.agent.images.agent import ImageAgent
from daemon.agent.task_failure import TaskFailure
from daemon.state.images import images_in_use
from proto import objects_pb2 as objects
from proto.formats.backup_file import read_files
from proto.formats.shipped_files import archive_ends, is_project_files
from proto.process.folders import is_full
from raft.store import Store
from runtime.errors import RuntimeFailure
from runtime.images.store import ImageStore
from storage.restic.workspace import MEMORY_FOLDER

logger = logging.getLogger(__name__)

PIECE_BYTES = 256 << 10
IN_MEMORY_BYTES_MAX = 128 << 20  # of all archives, while the disk is full


def referenced_project_files(store: Store) -> dict[str, str]:
    """Returns digest -> name for all project files that services, their earlier revisions and tasks mount."""
    used_digests = {digest for _, digest in images_in_use(store)}
    images = (image for image in store.table(objects.Image) if is_project_files(image.meta.name))
    return {image.manifest_digest: image.meta.name for image in images if image.manifest_digest in used_digests}


class FileArchives:
    """Exports and imports the project files on this host as image archives."""

    def __init__(self, agent: ImageAgent, images: ImageStore, folder: Path) -> None:
        self._agent = agent
        self._images = images
        self._folder = folder  # for temporary files

    @contextlib.asynccontextmanager
    async def written(self, names_by_digest: Mapping[str, str]) -> AsyncIterator[dict[str, Path]]:
        """Yields name -> path of a temporary archive. Files that no host has any more are logged and left out."""
        if is_disk_full := await trio.to_thread.run_sync(is_full, self._folder):
            parent = MEMORY_FOLDER
        else:
            parent = self._folder
            await trio.to_thread.run_sync(lambda: parent.mkdir(mode=0o700, parents=True, exist_ok=True))
        left_bytes = IN_MEMORY_BYTES_MAX if is_disk_full else math.inf
        with tempfile.TemporaryDirectory(dir=parent, prefix="backup-") as folder:
            paths: dict[str, Path] = {}
            for count, (digest, name) in enumerate(sorted(names_by_digest.items())):
                path = Path(folder, str(count))
                try:
                    await self._agent.ensure_fetched(digest, name, lambda _: None)
                    left_bytes -= await self._write(digest, path, left_bytes)
                except (TaskFailure, RuntimeFailure) as error:
                    logger.warning("the backup is without the files %s: %s", name, error)
                else:
                    paths[name] = path
            yield paths

    async def _write(self, digest: str, path: Path, bytes_max: float) -> int:
        """Writes one archive, and returns its size. Raises OSError."""
        manifest, config = await self._images.documents(digest)
        head, tail = archive_ends(manifest, config)
        layer = (await self._images.blobs(digest))[-1]
        with path.open("wb") as file:
            file.write(head)
            async with contextlib.aclosing(self._images.read_blob(layer)) as chunks:
                async for data in chunks:
                    if file.tell() + len(data) > bytes_max:
                        raise OSError(errno.ENOSPC, "the disk is full, and the project files are too large for memory")
                    file.write(data)
            file.write(tail)
            return file.tell()

    async def load(self, backup: BinaryIO) -> None:
        """Loads all archives from a backup that has been verified. Raises RuntimeFailure, OSError."""
        await trio.to_thread.run_sync(lambda: self._folder.mkdir(mode=0o700, parents=True, exist_ok=True))
        with tempfile.TemporaryDirectory(dir=self._folder, prefix="restore-") as folder:
            for path in await trio.to_thread.run_sync(_extract_archives, backup, Path(folder)):
                await self._images.load_archive(path)
        self._agent.changed()


def pieces_of(archives: Mapping[str, Path]) -> Iterator[tuple[str, bytes]]:
    """Yields the archives in chunks, in the form that `raft.backup.backup_of` takes."""
    for name, path in archives.items():
        with path.open("rb") as file:
            piece_name = name
            while data := file.read(PIECE_BYTES):
                yield piece_name, data
                piece_name = ""


def _extract_archives(backup: BinaryIO, folder: Path) -> list[Path]:
    backup.seek(0)
    paths: list[Path] = []
    with contextlib.ExitStack() as stack:
        file: BinaryIO | None = None
        for piece in read_files(backup):
            if piece.name:
                stack.close()
                paths.append(folder / str(len(paths)))
                file = stack.enter_context(paths[-1].open("wb"))
            if file is not None:
                file.write(piece.data)
    return paths
