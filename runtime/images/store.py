"""Manages this host's images in containerd.

*Project files* are files from the folder of a Compose project, which a deploy packs as a single-layer image. A
*document* is an image's manifest or configuration. A *claim* is what an image declares about one layer: its digest,
size and diff ID. A *lease* is containerd's protection of content from garbage collection.
"""

from __future__ import annotations

import errno
import logging
import random
from collections import OrderedDict
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import aclosing, asynccontextmanager, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import TypeVar
from weakref import WeakValueDictionary

import trio

from proto import containerd_pb2 as api
from runtime.containerd.connection import Connection
from runtime.errors import AlreadyExists, InvalidImage, NoSpace, NotFound, RuntimeFailure, Unavailable
from runtime.images import archives as archive
from runtime.images import files as image_files
from runtime.images import manifests as image_model
from runtime.images.archive_layouts import ArchiveImage
from runtime.images.content import ContentStore
from runtime.images.manifests import Blob, Manifest
from runtime.images.names import normalise_reference, with_digest
from runtime.images.proof import Claim, Proof, claims_of, verified_download
from runtime.images.streams import as_generator, for_each, from_thread, single_chunk
from runtime.images.unpack import LayerProgress, Unpacker
from runtime.model import ImageConfig, LoadedImage
from spec.nginx import starts_nginx

log = logging.getLogger(__name__)

T = TypeVar("T")
Fetch = Callable[[str], AsyncIterator[bytes]]
InTurn = Callable[[Sequence[Blob]], Awaitable[Iterator[Blob]]]

KNOWN_IMAGES_MAX = 256


@dataclass(frozen=True)
class Gate:
    """Holds the callbacks with which the caller can refuse an archive, by raising, before any of it is stored."""

    unpacked: Callable[[int], None]  # receives the size so far while a gzipped archive is decompressed in its folder
    admit: Callable[[Sequence[LoadedImage]], Awaitable[None]]
    by_digest: bool  # whether to store the images only as NAME@DIGEST


class ImageStore:
    """Stores images. Methods may raise RuntimeFailure, and digests refer to manifests unless noted."""

    def __init__(self, connection: Connection, snapshotter: str, work_folder: Path) -> None:
        self._connection = connection
        self._content = ContentStore(connection)
        self._unpacker = Unpacker(connection, self._content, snapshotter)
        self._snapshotter = snapshotter
        self._work_folder = work_folder
        self._architecture = image_model.host_architecture()
        self._cache: OrderedDict[str, tuple[Manifest, ImageConfig]] = OrderedDict()
        # One lock per digest, so that a layer is fetched only once.
        self._layer_locks: WeakValueDictionary[str, trio.Lock] = WeakValueDictionary()
        self._name_lock = trio.Lock()

    async def load_archive(self, path: Path, name: str | None = None, gate: Gate | None = None) -> list[LoadedImage]:
        """Loads an OCI layout or `docker save` archive, plain or gzipped. `name` overrides the image's name.

        All of it is verified before anything is stored. Raises InvalidImage, WrongArchitecture,
        InvalidRequest, NoSpace or what `gate` raises, and then nothing is left behind.
        """
        folder, on_progress = (self._work_folder, None) if gate is None else (path.parent, gate.unpacked)
        try:
            async with archive.open_archive(path, folder, on_progress) as reader:
                images = await trio.to_thread.run_sync(archive.check, reader, name, self._architecture)
                loaded_images = [_loaded_image(image.name, image.manifest, _config_of(image)) for image in images]
                if gate is not None:
                    await gate.admit(loaded_images)
                async with self._connection.lease() as lease:
                    for image in images:
                        await self._store(image, reader, lease)
                    for image in images:
                        await self._set_name(image.name, image.manifest, by_digest=gate is not None and gate.by_digest)
        except OSError as error:
            raise _disk_failure(path, error) from None
        return loaded_images

    async def import_blobs(
        self,
        name: str,
        manifest_digest: str,
        fetch: Fetch,
        *,
        layers_at_once: int = 1,
        order_layers: InTurn | None = None,
        on_layer: Callable[[Blob], None] | None = None,
        keep_partial: bool = False,
        unpack: bool = False,
        proof: Proof | None = None,
    ) -> LoadedImage:
        """Imports and verifies an image whose blobs come from `fetch(digest)`.

        Fetches only missing blobs, unless `proof` is given. Then layers that are present are downloaded and verified
        too, except those in `proof.proven`. `order_layers` chooses the order in which layers are fetched, and
        `on_layer` is called as each becomes available. With `unpack`, a layer is unpacked once it and those below it
        have arrived. A failure to unpack is only logged; the `unpack` method retries and raises it.

        Raises InvalidImage or WrongArchitecture, leaving nothing behind. With `keep_partial`, if the source becomes
        unavailable, complete layers stay for the next attempt until their lease expires.
        """
        async with self._connection.lease(keep_on=Unavailable if keep_partial else None) as lease:
            read_document = self._document if proof is None else _fetch_document
            data = await read_document(manifest_digest, fetch)
            manifest = image_model.parse_manifest(data)
            config_data = await read_document(manifest.config.digest, fetch)
            config = image_model.parse_config(config_data)
            image_model.check_platform(config, self._architecture)
            image_model.check_layers(manifest, config)
            labels = image_model.owner_labels(manifest, config)
            layers = list({layer.digest: layer for layer in manifest.layers}.values())
            ordered_layers = iter(layers) if order_layers is None else await order_layers(layers)
            arrivals = {layer.digest: trio.Event() for layer in layers}
            unproven_claims = claims_of(manifest, config).difference(proof.proven) if proof is not None else set()

            async def import_layer(layer: Blob) -> None:
                if proof is None:
                    await self._fetch_layer(layer, fetch, lease, labels)
                else:
                    claims = [claim for claim in unproven_claims if claim.digest == layer.digest]
                    await _retry_once(
                        partial(self._download_and_verify_layer, layer, claims, proof.folder, fetch, lease, labels)
                    )
                if on_layer is not None:
                    on_layer(layer)
                arrivals[layer.digest].set()

            unpacking = _Unpacking(self._unpacker, manifest, config) if unpack else None
            jobs = [lambda: for_each(ordered_layers, layers_at_once, import_layer)]
            if unpacking is not None:
                jobs.append(lambda: unpacking.run(lease, lambda layer: arrivals[layer.digest].wait()))
            await for_each(iter(jobs), len(jobs), lambda job: job())
            documents = {manifest.digest: data, manifest.config.digest: config_data}
            await self._store_documents(manifest, documents, lease, labels)
            if unpacking is not None and unpacking.done:
                await self._unpacker.keep(manifest, config)
            await self._set_name(normalise_reference(name), manifest)
        return _loaded_image(normalise_reference(name), manifest, config)

    async def claims(self, manifest_digests: Iterable[str]) -> set[Claim]:
        """Returns the layers of the given images, skipping images that this host lacks."""
        layer_claims: set[Claim] = set()
        for digest in manifest_digests:
            with suppress(NotFound, InvalidImage):
                layer_claims |= claims_of(*await self._read(digest))
        return layer_claims

    @asynccontextmanager
    async def layers_ahead(self, fetch: Fetch) -> AsyncIterator[Callable[[Blob], Awaitable[None]]]:
        """Yields a function that prefetches a layer. Layers that no image uses when the block ends are removed."""
        async with self._connection.lease() as lease:
            yield lambda layer: self._fetch_layer(layer, fetch, lease, {})

    async def _fetch_layer(self, layer: Blob, fetch: Fetch, lease: str, labels: Mapping[str, str]) -> None:
        async with self._layer_locks.setdefault(layer.digest, trio.Lock()):
            if not await self._content.held(layer, lease):
                await _retry_once(lambda: self._content.write(layer, as_generator(fetch(layer.digest)), lease, labels))

    async def _download_and_verify_layer(
        self, layer: Blob, claims: Sequence[Claim], folder: Path, fetch: Fetch, lease: str, labels: Mapping[str, str]
    ) -> None:
        """Downloads and verifies a layer without its lock, so that a slow registry cannot block other pulls."""
        if claims or not await self._content.held(layer, lease):
            async with verified_download(as_generator(fetch(layer.digest)), layer, claims, folder) as chunks:
                await self._content.write(layer, from_thread(iter(chunks)), lease, labels)

    async def list(self) -> Sequence[LoadedImage]:
        """Lists the images by name, skipping those whose manifest or configuration is missing or invalid."""
        return [_loaded_image(*image) for image in await self.described()]

    async def described(self) -> Sequence[tuple[str, Manifest, ImageConfig]]:
        """Returns the name, manifest and configuration of each image in `list`."""
        images = []
        for entry in await self._names():
            try:
                manifest, config = await self._read(entry.target.digest)
            except (NotFound, InvalidImage) as error:
                log.debug("image %s is passed over: %s", entry.name, error)
                continue
            images.append((entry.name, manifest, config))
        return images

    async def remove(self, digest_or_name: str) -> Sequence[str]:
        """Removes a name, or all names of a digest, and returns them. Running containers are unaffected."""
        if digest_or_name.startswith("sha256:"):
            names = [entry.name for entry in await self._names() if entry.target.digest == digest_or_name]
        else:
            reference = normalise_reference(digest_or_name)
            names = [entry.name for entry in await self._names() if entry.name == reference]
        if not names:
            raise NotFound(f"there is no image {digest_or_name} on this host")
        for name in names:
            await self._connection.do("images.v1.Images/Delete", api.DeleteImageRequest(name=name, sync=True))
        self._cache.clear()
        return names

    async def has(self, manifest_digest: str) -> bool:
        """Returns whether the image has a name and all its blobs on this host."""
        if not any(entry.target.digest == manifest_digest for entry in await self._names()):
            return False
        try:
            manifest, _ = await self._read(manifest_digest)
        except (NotFound, InvalidImage):
            return False
        return all([await self._content.has(layer.digest) for layer in manifest.layers])

    async def held(self, digests: Iterable[str]) -> Mapping[str, str]:
        """Returns the blobs that are present.

        Each maps to its manifest's digest if it belongs to project files, and to "" if it belongs to an ordinary image.
        """
        labels_by_digest = {digest: await self._content.labels(digest) for digest in digests}
        label = image_model.PROJECT_FILES_LABEL
        return {digest: labels.get(label, "") for digest, labels in labels_by_digest.items() if labels is not None}

    def unpacking(self, manifest_digest: str) -> LayerProgress | None:
        """Returns the progress of unpacking, or None if no layer is being unpacked."""
        return self._unpacker.under_way.get(manifest_digest)

    async def unpack(self, manifest_digest: str) -> str:
        """Creates any missing snapshots and returns the name of the top one."""
        manifest, config = await self._read(manifest_digest)
        return await self._unpacker.unpack(manifest, config)

    async def top_snapshot(self, manifest_digest: str) -> str:
        """Returns the top snapshot's name without checking that it exists."""
        return image_model.chain_ids((await self._read(manifest_digest))[1].diff_ids)[-1]

    async def config(self, manifest_digest: str) -> ImageConfig:
        return (await self._read(manifest_digest))[1]

    async def blobs(self, manifest_digest: str) -> Sequence[str]:
        """Returns the digests of the manifest, configuration and layers. Raises NotFound."""
        manifest, _ = await self._read(manifest_digest)
        return list(
            dict.fromkeys([manifest_digest, manifest.config.digest, *(layer.digest for layer in manifest.layers)])
        )

    async def documents(self, manifest_digest: str) -> tuple[bytes, bytes]:
        """Returns the manifest and configuration as JSON. Raises NotFound."""
        data = await self._content.read_document(manifest_digest)
        config = image_model.parse_manifest(data).config
        return data, await self._content.read_document(config.digest)

    def read_blob(self, digest: str, offset_bytes: int = 0) -> AsyncGenerator[bytes, None]:
        """Yields a blob's bytes. Use contextlib.aclosing if you may stop early."""
        return self._content.read(digest, offset_bytes)

    async def with_files(self, manifest_digest: str, function: Callable[[Path], T]) -> T:
        """Calls `function(root folder of the image)` in a thread of its own; see runtime/images/files.py."""
        top_snapshot = await self.unpack(manifest_digest)
        key = f"view-{random.getrandbits(64):016x}"
        request = api.PrepareSnapshotRequest(snapshotter=self._snapshotter, key=key, parent=top_snapshot)
        async with self._connection.lease() as lease:
            reply = await self._connection.unary(
                "snapshots.v1.Snapshots/View", request, api.MountsResponse, lease=lease
            )
            try:
                mounts = [image_files.ViewMount(m.type, m.source, tuple(m.options)) for m in reply.mounts]
                return await image_files.with_view(mounts, self._work_folder, function)
            finally:
                with trio.CancelScope(shield=True):
                    await self._unpacker.remove(key)

    async def _document(self, digest: str, fetch: Fetch) -> bytes:
        if await self._content.has(digest):
            return await self._content.read_document(digest)
        return await _fetch_document(digest, fetch)

    async def _store(self, image: ArchiveImage, reader: archive.Archive, lease: str) -> None:
        labels = image_model.owner_labels(image.manifest, _config_of(image))
        for layer in image.manifest.layers:
            chunks = from_thread(reader.chunks(reader.part(image.members[layer.digest])))
            await self._content.write(layer, chunks, lease, labels)
        await self._store_documents(image.manifest, image.documents, lease, labels)

    async def _store_documents(
        self, manifest: Manifest, documents: dict[str, bytes], lease: str, owner_labels: Mapping[str, str]
    ) -> None:
        await self._content.write(manifest.config, single_chunk(documents[manifest.config.digest]), lease, owner_labels)
        blob = Blob(manifest.digest, manifest.size_bytes, manifest.media_type)
        labels = {**image_model.references(manifest), **owner_labels}
        await self._content.write(blob, single_chunk(documents[manifest.digest]), lease, labels)
        if not owner_labels:  # any host may read an image's layer, even if it first arrived as project files
            for digest, project_manifest in (await self.held(layer.digest for layer in manifest.layers)).items():
                if project_manifest:
                    await self._content.label(digest, {image_model.PROJECT_FILES_LABEL: ""})

    async def _set_name(self, name: str, manifest: Manifest, *, by_digest: bool = False) -> None:
        """Points the name at this manifest.

        The previous image is kept as NAME@DIGEST, because tasks may use it and unnamed images are garbage-collected. In
        a name of that form, DIGEST is always set to the manifest's own digest, so that no other content can take the
        name.
        """
        if by_digest or "@" in name:
            name = with_digest(name, manifest.digest)
        blob = Blob(manifest.digest, manifest.size_bytes, manifest.media_type)
        image = api.Image(name=name, target=image_model.descriptor(blob))
        async with self._name_lock:
            try:
                await self._connection.do("images.v1.Images/Create", api.CreateImageRequest(image=image))
            except AlreadyExists:
                for entry in await self._names():
                    if entry.name == name and entry.target.digest != manifest.digest:
                        await self._name_by_digest(entry)
                request = api.UpdateImageRequest(image=image)
                request.update_mask.paths.append("target")
                await self._connection.do("images.v1.Images/Update", request)

    async def _name_by_digest(self, entry: api.Image) -> None:
        image = api.Image(name=with_digest(entry.name, entry.target.digest), target=entry.target)
        with suppress(AlreadyExists):
            await self._connection.do("images.v1.Images/Create", api.CreateImageRequest(image=image))

    async def _names(self) -> Sequence[api.Image]:
        reply = await self._connection.unary("images.v1.Images/List", api.ListImagesRequest(), api.ListImagesResponse)
        return sorted(reply.images, key=lambda entry: entry.name)

    async def _read(self, manifest_digest: str) -> tuple[Manifest, ImageConfig]:
        image = self._cache.get(manifest_digest)
        if image is None:
            try:
                manifest = image_model.parse_manifest(await self._content.read_document(manifest_digest))
            except NotFound:
                raise NotFound(f"there is no image {manifest_digest} on this host") from None
            config = image_model.parse_config(await self._content.read_document(manifest.config.digest))
            image = manifest, config
            self._cache[manifest_digest] = image
            if len(self._cache) > KNOWN_IMAGES_MAX:
                self._cache.popitem(last=False)
        return image


class _Unpacking:
    """Unpacks an image while it is still downloading."""

    def __init__(self, unpacker: Unpacker, manifest: Manifest, config: ImageConfig) -> None:
        self._unpacker = unpacker
        self._manifest = manifest
        self._config = config
        self.done = False

    async def run(self, lease: str, ready: Callable[[Blob], Awaitable[None]]) -> None:
        try:
            await self._unpacker.apply(self._manifest, self._config, lease, ready)
        except RuntimeFailure as error:
            log.warning("image %s is not unpacked while it comes: %s", self._manifest.digest, error)
        else:
            self.done = True


async def _fetch_document(digest: str, fetch: Fetch) -> bytes:
    data = b""
    async with aclosing(as_generator(fetch(digest))) as chunks:
        async for chunk in chunks:
            data += chunk
            if len(data) > image_model.DOCUMENT_BYTES_MAX:
                raise InvalidImage(f"blob {digest} is larger than a document may be")
    if image_model.digest_of(data) != digest:
        raise InvalidImage(f"blob {digest} does not match its digest")
    return data


async def _retry_once(take_layer: Callable[[], Awaitable[None]]) -> None:
    try:
        await take_layer()
    except InvalidImage as error:  # the layer may have been damaged in transit
        log.warning("%s: once more", error)
        await take_layer()


def _config_of(image: ArchiveImage) -> ImageConfig:
    return image_model.parse_config(image.documents[image.manifest.config.digest])


def _loaded_image(name: str, manifest: Manifest, config: ImageConfig) -> LoadedImage:
    return LoadedImage(
        name,
        manifest.digest,
        manifest.config.digest,
        config.architecture,
        config.operating_system,
        manifest.total_bytes,
        config.volumes,
        starts_nginx((*config.entrypoint, *config.command), config.environment),
    )


def _disk_failure(path: Path, error: OSError) -> Exception:
    if error.errno in (errno.ENOSPC, errno.EDQUOT):
        return NoSpace(f"cannot read {path}: the disk for temporary files is full")
    return InvalidImage(f"cannot read {path}: {error.strerror or error}")
