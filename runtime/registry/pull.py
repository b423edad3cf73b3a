"""Pulls an image: resolves its name, picks the manifest for this platform and fetches the missing blobs."""

from __future__ import annotations

import contextlib
import logging
from collections.abc import AsyncGenerator, Callable, Sequence
from dataclasses import dataclass

from runtime.errors import InvalidImage, NotFound, RuntimeFailure
from runtime.images import manifests as image_model
from runtime.images.manifests import Blob, Manifest
from runtime.images.proof import Proof
from runtime.images.store import ImageStore
from runtime.model import LoadedImage
from runtime.registry.address import Endpoint, EndpointOf, MayConnect, Source
from runtime.registry.client import Document, RegistryClient

log = logging.getLogger(__name__)

LAYERS_AT_ONCE_MAX = 4
INDEX_DEPTH_MAX = 4


@dataclass(frozen=True)
class Resolved:
    """Holds the result of resolving an image name at a registry."""

    name: str
    digest: str  # the registry's digest for the name, of either an index or the manifest
    manifest: Manifest
    documents: dict[str, bytes]  # digest -> manifest
    sources: tuple[Source, ...]  # tried in this order for blobs


@dataclass(frozen=True)
class PullResult:
    image: LoadedImage
    digest: str  # as Resolved.digest


# Called with a layer, the bytes received so far, and whether the layer is stored and verified.
OnProgress = Callable[[Blob, int, bool], None]


class Puller:
    """Holds the registry connections of one pull. Use it with `async with`."""

    def __init__(self, endpoint_of: EndpointOf = Endpoint, may_connect: MayConnect | None = None) -> None:
        self._may_connect = may_connect
        self._endpoint_of = endpoint_of
        self._clients: dict[str, RegistryClient] = {}
        self._stack = contextlib.AsyncExitStack()

    async def __aenter__(self) -> Puller:
        await self._stack.__aenter__()
        return self

    async def __aexit__(self, *details: object) -> None:
        await self._stack.aclose()

    async def digest_now(self, source: Source, reference: str) -> str:
        """Returns a tag's current digest, or "" if the registry does not report it."""
        client = await self._client(source)
        return await client.digest_of(source.repository, reference)

    async def platform_digest(self, source: Source, reference: str, architecture: str) -> str:
        """Returns the digest of the manifest that a pull would use, fetching only the top document."""
        document = await (await self._client(source)).manifest(source.repository, reference)
        return _entry_for(document, source.description, architecture).digest if _is_index(document) else document.digest

    async def tags(self, source: Source) -> list[str]:
        return await (await self._client(source)).tags(source.repository)

    async def resolve(self, name: str, reference: str, sources: Sequence[Source], architecture: str) -> Resolved:
        """Tries each source in turn. If all fail, raises the last RuntimeFailure with all their messages."""
        failures: list[RuntimeFailure] = []
        for number, source in enumerate(sources):
            try:
                resolved = await self._resolve(name, reference, source, architecture)
            except RuntimeFailure as error:
                failures.append(error)
                log.info("image %s is not had from %s: %s", name, source.description, error)
                continue
            # The mirrors that lack it are not asked again.
            remaining_sources = tuple(sources[number:])
            return Resolved(name, resolved[0], resolved[1], resolved[2], remaining_sources)
        raise _combine_failures(failures)

    async def fetch(
        self,
        images: ImageStore,
        resolved: Resolved,
        on_progress: OnProgress,
        *,
        at_once: int = LAYERS_AT_ONCE_MAX,
        unpack: bool = True,
        proof: Proof | None = None,
    ) -> PullResult:
        """Stores the image and, with `unpack`, unpacks it during the download.

        A `proof` demands that the registry really has the layers: even those that this host already stores are
        downloaded and verified, unless the proof exempts them. Raises RuntimeFailure. After a failure, complete layers
        are retained for a while for a retry, except with a `proof`, when a retry could not use them.
        """
        manifest = resolved.manifest
        blobs = {blob.digest: blob for blob in (manifest.config, *manifest.layers)}

        def read(digest: str) -> AsyncGenerator[bytes, None]:
            if digest in resolved.documents:
                return _single_chunk(resolved.documents[digest])
            return self._blob(resolved.sources, blobs[digest], on_progress)

        loaded = await images.import_blobs(
            resolved.name,
            manifest.digest,
            read,
            layers_at_once=at_once,
            on_layer=lambda layer: on_progress(layer, layer.size_bytes, True),
            keep_partial=proof is None,
            unpack=unpack,
            proof=proof,
        )
        return PullResult(loaded, resolved.digest)

    async def _resolve(
        self, name: str, reference: str, source: Source, architecture: str
    ) -> tuple[str, Manifest, dict[str, bytes]]:
        client = await self._client(source)
        top_document = document = await client.manifest(source.repository, reference)
        for _ in range(INDEX_DEPTH_MAX):
            if not _is_index(document):
                manifest = image_model.parse_manifest(document.data, document.media_type)
                return top_document.digest, manifest, {manifest.digest: document.data}
            blob = _entry_for(document, name, architecture)
            document = await client.manifest(source.repository, blob.digest)
        raise InvalidImage(f"the indexes of {name} are nested deeper than {INDEX_DEPTH_MAX}")

    async def _blob(
        self, sources: Sequence[Source], blob: Blob, on_progress: OnProgress
    ) -> AsyncGenerator[bytes, None]:
        """Yields a blob. If a source fails, the next one resumes at the same offset."""
        offset = 0
        failures: list[RuntimeFailure] = []
        for source in sources:
            client = await self._client(source)
            try:
                async with contextlib.aclosing(client.blob(source.repository, blob, offset)) as chunks:
                    async for chunk in chunks:
                        offset += len(chunk)
                        on_progress(blob, offset, False)
                        yield chunk
                return
            except RuntimeFailure as error:
                failures.append(error)
        raise _combine_failures(failures)

    async def _client(self, source: Source) -> RegistryClient:
        client = self._clients.get(source.endpoint.name)
        if client is None:
            opening = RegistryClient.opened(source.endpoint, self._endpoint_of, self._may_connect)
            client = await self._stack.enter_async_context(opening)
            self._clients[source.endpoint.name] = client
        return client


def _entry_for(index: Document, name: str, architecture: str) -> Blob:
    entries = image_model.parse_document(index.data, f"the index of {name}").get("manifests")
    candidates = [entry for entry in entries if isinstance(entry, dict)] if isinstance(entries, list) else []
    return image_model.parse_blob(
        image_model.choose_platform(candidates, architecture), f"an entry of the index of {name}"
    )


def _is_index(document: Document) -> bool:
    parsed = image_model.parse_document(document.data, "the manifest")
    kind = str(parsed.get("mediaType") or document.media_type)
    return kind in image_model.INDEX_TYPES or "manifests" in parsed


def _combine_failures(failures: Sequence[RuntimeFailure]) -> RuntimeFailure:
    if not failures:
        return NotFound("no registry is known to ask")
    last = failures[-1]
    if len(failures) == 1:
        return last
    earlier_messages = "; ".join(str(failure) for failure in failures[:-1])
    return type(last)(f"{last} (before that: {earlier_messages})")


async def _single_chunk(data: bytes) -> AsyncGenerator[bytes, None]:
    yield data
