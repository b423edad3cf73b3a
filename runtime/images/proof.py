"""Verifies that a registry really has the layers that its manifest names.

The layers are downloaded even if this host already stores them for another tenant or app. Otherwise a manifest could
obtain their layers just by naming their digests.
"""

from __future__ import annotations

import tempfile
from collections.abc import AsyncGenerator, AsyncIterator, Collection, Iterable
from contextlib import aclosing, asynccontextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import IO, NamedTuple

import trio

from runtime.errors import InvalidImage, NoSpace
from runtime.images.layers import CHUNK_BYTES, verify_layer
from runtime.images.manifests import Blob, Manifest
from runtime.model import ImageConfig


class Claim(NamedTuple):
    """Records what an image declares about one of its layers."""

    digest: str
    size_bytes: int
    diff_id: str


def claims_of(manifest: Manifest, config: ImageConfig) -> set[Claim]:
    pairs = zip(manifest.layers, config.diff_ids, strict=True)
    return {Claim(layer.digest, layer.size_bytes, diff_id) for layer, diff_id in pairs}


@dataclass(frozen=True)
class Proof:
    """Tells an image import to download and verify its layers.

    Layers in `proven` are exempt, because whoever requested the import already has them.
    """

    proven: Collection[Claim]
    folder: Path  # for downloads until they are verified


@asynccontextmanager
async def verified_download(
    chunks: AsyncGenerator[bytes, None], layer: Blob, claims: Iterable[Claim], folder: Path
) -> AsyncIterator[Iterable[bytes]]:
    """Yields the layer's bytes, to be read in a thread, once they match all claims. Raises InvalidImage or NoSpace."""
    try:
        await trio.to_thread.run_sync(partial(folder.mkdir, mode=0o700, parents=True, exist_ok=True))
        with tempfile.TemporaryFile(dir=folder) as file:
            async with aclosing(chunks):
                async for data in chunks:
                    if file.tell() + len(data) > layer.size_bytes:
                        raise InvalidImage(f"layer {layer.digest} has more than {layer.size_bytes} bytes")
                    await trio.to_thread.run_sync(file.write, data)
            for claim in claims:
                claimed_blob = Blob(claim.digest, claim.size_bytes, layer.media_type)
                await trio.to_thread.run_sync(verify_layer, iter(_from_start(file)), claimed_blob, claim.diff_id)
            yield _from_start(file)
    except OSError as error:
        raise NoSpace(f"layer {layer.digest} cannot be stored: {error.strerror or error}") from error


def _from_start(file: IO[bytes]) -> Iterable[bytes]:
    file.seek(0)
    while data := file.read(CHUNK_BYTES):
        yield data
