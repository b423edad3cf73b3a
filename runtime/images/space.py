"""Measures the disk usage of images and removes unreferenced data.

Only Fairway's namespace is read and changed, because Docker, Kubernetes or ctr may share the containerd. Garbage
collection keeps whatever the namespace's images, containers and leases refer to
(https://github.com/containerd/containerd/blob/v1.6.0/docs/garbage-collection.md), and `collect` removes the rest.
*Loose* data are the blobs and layers that belong to no image or container.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import aclosing
from dataclasses import dataclass
from pathlib import Path

from proto import containerd_pb2 as api
from runtime.containerd.connection import LEASE_PREFIX, Connection
from runtime.errors import NotFound
from runtime.images import manifests as image_model
from runtime.images.content import ContentStore
from runtime.images.store import ImageStore
from runtime.images.unpack import root_label

COMMITTED = 3  # SnapshotInfo.kind of an image layer, as opposed to a view or a writable layer
SIZES_KEPT_MAX = 20_000


def layer_key(snapshot: str) -> str:
    """Returns the key of an unpacked layer (a containerd snapshot) in maps of sizes.

    It has a prefix, because the snapshot of an uncompressed first layer has the same name as its blob.
    """
    return f"layer/{snapshot}"


@dataclass(frozen=True)
class HeldImage:
    """Describes the disk usage of an image on this host."""

    digest: str  # of the manifest
    names: tuple[str, ...]
    blobs: Mapping[str, int]  # digest -> bytes, for the blobs on this host
    snapshots: Mapping[str, int]  # layer_key(name) -> bytes, for the unpacked layers
    stored_unix_ms: int  # when the manifest was stored, or 0


@dataclass(frozen=True)
class ImageSpace:
    images: Sequence[HeldImage]
    loose: Mapping[str, int]  # blobs and layers of no image and no container -> bytes
    loose_since_unix_ms: int  # when the newest loose blob arrived, or 0
    containers: Mapping[str, int]  # layer_key(name) -> bytes, for layers that containers use
    writing: bool  # an image is being loaded, pulled or unpacked, and may own the loose data
    idle_leases: Sequence[str]  # ids of Fairway's containerd leases that are no longer in use


class ImageSpaces:
    """Measures and frees image storage. All methods may raise RuntimeFailure."""

    def __init__(self, connection: Connection, images: ImageStore, snapshotter: str) -> None:
        self._connection = connection
        self._content = ContentStore(connection)
        self._images = images
        self._snapshotter = snapshotter
        self._layer_bytes: dict[str, int] = {}  # of committed snapshots, which never change
        self._folders: list[Path] = []

    async def folders(self) -> Sequence[Path]:
        """Returns the folders for blobs and layers, if containerd reports them."""
        if not self._folders:
            reply = await self._connection.unary(
                "introspection.v1.Introspection/Plugins", api.PluginsRequest(), api.PluginsResponse
            )
            plugin_keys = {("io.containerd.snapshotter.v1", self._snapshotter), ("io.containerd.content.v1", "content")}
            roots = [
                plugin.exports.get("root", "") for plugin in reply.plugins if (plugin.type, plugin.id) in plugin_keys
            ]
            self._folders = sorted({Path(root) for root in roots if root})
        return self._folders

    async def look(self) -> ImageSpace:
        """Measures the current disk usage."""
        blobs: dict[str, api.ContentInfo] = {}
        listing = self._connection.read("content.v1.Content/List", api.ListContentRequest(), api.ListContentResponse)
        async with aclosing(listing) as replies:
            async for reply in replies:
                blobs.update((info.digest, info) for info in reply.info)
        snapshots = await self._snapshots()
        sizes = await self._sizes([info.name for info in snapshots.values() if info.kind == COMMITTED])
        layers = {layer_key(name): size for name, size in sizes.items()}
        images = await self._stored_images(blobs, layers)
        container_layers = {layer_key(name) for name in _ancestors(snapshots)}
        image_keys = {key for image in images for key in (*image.blobs, *image.snapshots)}
        loose_sizes = {digest: info.size for digest, info in blobs.items() if digest not in image_keys}
        loose_since_ms = max((blobs[digest].created_at.ToMilliseconds() for digest in loose_sizes), default=0)
        loose_sizes.update(
            (name, size) for name, size in layers.items() if name not in image_keys and name not in container_layers
        )
        idle_leases = await self._idle_leases()
        return ImageSpace(
            images=images,
            loose=loose_sizes,
            loose_since_unix_ms=loose_since_ms,
            containers={name: size for name, size in layers.items() if name in container_layers},
            writing=bool(self._connection.leases),
            idle_leases=idle_leases,
        )

    async def pack(self, manifest_digest: str) -> None:
        """Removes an image's snapshots, except those that containers use. `unpack` recreates them."""
        manifest = next(
            (candidate for _, candidate, _ in await self._images.described() if candidate.digest == manifest_digest),
            None,
        )
        if manifest is None:
            raise NotFound(f"there is no image {manifest_digest} on this host")
        await self._content.label(manifest.config.digest, {root_label(self._snapshotter): ""})
        await self.collect()

    async def drop_loose(self) -> None:
        """Removes partial pulls and unreferenced data."""
        for lease in await self._idle_leases():
            await self._connection.do("leases.v1.Leases/Delete", api.DeleteLeaseRequest(id=lease))
        await self.collect()

    async def collect(self) -> None:
        """Runs containerd's garbage collection and waits for it."""
        async with self._connection.lease():
            pass  # deleting the lease triggers the collection

    async def _stored_images(self, blobs: Mapping[str, api.ContentInfo], layers: Mapping[str, int]) -> list[HeldImage]:
        names: dict[str, list[str]] = {}
        images: dict[str, HeldImage] = {}
        for name, manifest, config in await self._images.described():
            names.setdefault(manifest.digest, []).append(name)
            digests = [manifest.digest, manifest.config.digest, *(layer.digest for layer in manifest.layers)]
            chain = image_model.chain_ids(config.diff_ids)
            created_ms = blobs[manifest.digest].created_at.ToMilliseconds() if manifest.digest in blobs else 0
            images[manifest.digest] = HeldImage(
                digest=manifest.digest,
                names=tuple(names[manifest.digest]),
                blobs={digest: blobs[digest].size for digest in digests if digest in blobs},
                snapshots={key: layers[key] for key in map(layer_key, chain) if key in layers},
                stored_unix_ms=created_ms,
            )
        return list(images.values())

    async def _snapshots(self) -> dict[str, api.SnapshotInfo]:
        snapshots: dict[str, api.SnapshotInfo] = {}
        request = api.ListSnapshotsRequest(snapshotter=self._snapshotter)
        listing = self._connection.read("snapshots.v1.Snapshots/List", request, api.ListSnapshotsResponse)
        async with aclosing(listing) as replies:
            async for reply in replies:
                snapshots.update((info.name, info) for info in reply.info)
        return snapshots

    async def _sizes(self, names: Sequence[str]) -> dict[str, int]:
        if len(self._layer_bytes) > SIZES_KEPT_MAX:
            self._layer_bytes.clear()
        for name in names:
            if name not in self._layer_bytes:
                request = api.SnapshotKeyRequest(snapshotter=self._snapshotter, key=name)
                try:
                    usage = await self._connection.unary(
                        "snapshots.v1.Snapshots/Usage", request, api.SnapshotUsageResponse
                    )
                except NotFound:
                    continue  # gone since it was listed
                self._layer_bytes[name] = usage.size
        return {name: self._layer_bytes[name] for name in names if name in self._layer_bytes}

    async def _idle_leases(self) -> list[str]:
        reply = await self._connection.unary("leases.v1.Leases/List", api.ListLeasesRequest(), api.ListLeasesResponse)
        fairway_leases = [lease.id for lease in reply.leases if lease.id.startswith(LEASE_PREFIX)]
        return [lease_id for lease_id in fairway_leases if lease_id not in self._connection.leases]


def _ancestors(snapshots: Mapping[str, api.SnapshotInfo]) -> set[str]:
    """Returns the layers beneath writable snapshots and views."""
    ancestors: set[str] = set()
    for info in snapshots.values():
        name = info.parent if info.kind != COMMITTED else ""
        while name and name not in ancestors:
            ancestors.add(name)
            name = snapshots[name].parent if name in snapshots else ""
    return ancestors
