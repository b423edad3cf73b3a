"""Accesses large blobs directly in the files of containerd's content store.

gRPC copies every byte several times, which took 18 ms of CPU per MiB written and 5 ms per MiB read, against 4.5 and 0.4
for files. containerd still starts, verifies and commits each write. If a file is not as expected, callers fall back to
gRPC. The layout is that of content/local/store.go in containerd 1.6 and 1.7.
"""

from __future__ import annotations

from pathlib import Path
from typing import BinaryIO

import trio

from proto import containerd_pb2 as api
from runtime.containerd.connection import Connection
from runtime.errors import RuntimeFailure
from runtime.images import manifests as image_model

SIZE_BYTES_MIN = 1 << 20  # direct access is not worth it for smaller blobs
_CONTENT_PLUGIN = "io.containerd.content.v1"


class ContentFiles:
    """Opens the content store's files. Methods return None if the caller must use gRPC."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._root_queried = False
        self._root: Path | None = None

    async def opened(self, digest: str) -> BinaryIO | None:
        """Opens a large blob for reading."""
        root = await self._folder()
        if root is None or not image_model.is_digest(digest):  # the digest becomes part of a path
            return None
        return await trio.to_thread.run_sync(_open, root / "blobs" / digest.replace(":", "/"))

    async def begun(self, reference: str) -> BinaryIO | None:
        """Opens the data file of the write that was started under `reference`."""
        root = await self._folder()
        return None if root is None else await trio.to_thread.run_sync(_open_ingest_file, root / "ingest", reference)

    async def _folder(self) -> Path | None:
        if not self._root_queried:
            request = api.PluginsRequest(filters=[f"type=={_CONTENT_PLUGIN}"])
            try:
                reply = await self._connection.unary(
                    "introspection.v1.Introspection/Plugins", request, api.PluginsResponse
                )
            except RuntimeFailure:
                return None
            roots = [plugin.exports.get("root", "") for plugin in reply.plugins]
            self._root = Path(roots[0]) if len(roots) == 1 and roots[0].startswith("/") else None
            self._root_queried = True
        return self._root


def _open(path: Path) -> BinaryIO | None:
    try:
        if path.stat().st_size >= SIZE_BYTES_MIN:
            return path.open("rb", buffering=0)
    except OSError:
        pass
    return None


def _open_ingest_file(folder: Path, reference: str) -> BinaryIO | None:
    """Finds a write by its `ref` file, since folder names hash a namespace number that only containerd knows."""
    try:
        for entry in folder.iterdir():
            try:
                is_match = (entry / "ref").read_text().endswith(f"/{reference}")
            except OSError:  # it has just been removed
                continue
            if is_match and (entry / "data").stat().st_size == 0:
                return (entry / "data").open("r+b", buffering=0)
    except OSError:
        pass
    return None
