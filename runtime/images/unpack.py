"""Unpacks image layers into containerd snapshots, once each even with concurrent callers."""

from __future__ import annotations

import contextlib
import errno
import random
import shutil
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass
from pathlib import Path

import trio

from proto import containerd_pb2 as api
from proto.process import durable
from runtime.containerd.connection import Connection
from runtime.errors import AlreadyExists, InvalidImage, NoSpace, NotFound, RuntimeFailure
from runtime.images import manifests as image_model
from runtime.images.content import ContentStore
from runtime.images.manifests import Blob, Manifest
from runtime.model import ImageConfig

APPLY_TIMEOUT_MS = 30 * 60 * 1000
CLEAN_WAIT_MS = 5_000


@dataclass(frozen=True)
class LayerProgress:
    """Identifies the layer being unpacked. `number` counts from 1."""

    number: int
    count: int
    size_bytes: int


class Unpacker:
    def __init__(self, connection: Connection, content: ContentStore, snapshotter: str) -> None:
        self._connection = connection
        self._content = content
        self._snapshotter = snapshotter
        self._locks: dict[str, trio.Lock] = {}  # by chain ID; held while the layer is applied
        self.under_way: dict[str, LayerProgress] = {}  # by manifest digest

    async def unpack(self, manifest: Manifest, config: ImageConfig) -> str:
        """Creates any missing snapshots and returns the top one's name (its chain ID)."""
        image_model.check_layers(manifest, config)
        top_snapshot = image_model.chain_ids(config.diff_ids)[-1]
        if not await self.has(top_snapshot):
            async with self._connection.lease() as lease:
                await self.apply(manifest, config, lease)
                await self.keep(manifest, config)
        return top_snapshot

    async def apply(
        self,
        manifest: Manifest,
        config: ImageConfig,
        lease: str,
        ready: Callable[[Blob], Awaitable[None]] | None = None,
    ) -> None:
        """Creates the missing snapshots under a containerd lease. `ready` waits until a layer is downloaded."""
        parent = ""
        chain = image_model.chain_ids(config.diff_ids)
        for number, (layer, diff_id, name) in enumerate(zip(manifest.layers, config.diff_ids, chain, strict=True), 1):
            if ready is not None:
                await ready(layer)
            self.under_way[manifest.digest] = LayerProgress(number, len(chain), layer.size_bytes)
            try:
                await self._unpack_once(lease, layer, diff_id, parent, name)
            finally:
                self.under_way.pop(manifest.digest, None)
            parent = name

    async def keep(self, manifest: Manifest, config: ImageConfig) -> None:
        """Protects the snapshots from garbage collection. The image's configuration must be stored already."""
        # The configuration refers to the snapshots, so they live as long as the image (containerd's rule).
        top_snapshot = image_model.chain_ids(config.diff_ids)[-1]
        await self._content.label(manifest.config.digest, {root_label(self._snapshotter): top_snapshot})

    async def has(self, name: str) -> bool:
        request = api.SnapshotKeyRequest(snapshotter=self._snapshotter, key=name)
        try:
            await self._connection.do("snapshots.v1.Snapshots/Stat", request)
        except NotFound:
            return False
        return True

    async def remove(self, key: str) -> None:
        """Removes an active snapshot or view, if it exists."""
        request = api.SnapshotKeyRequest(snapshotter=self._snapshotter, key=key)
        try:
            await self._connection.do("snapshots.v1.Snapshots/Remove", request)
        except NotFound:
            return

    async def _unpack_once(self, lease: str, layer: Blob, diff_id: str, parent: str, name: str) -> None:
        lock = self._locks.setdefault(name, trio.Lock())
        try:
            async with lock:
                if not await self.has(name):
                    await self._apply(lease, layer, diff_id, parent, name)
        finally:
            if not lock.locked() and lock.statistics().tasks_waiting == 0:
                self._locks.pop(name, None)

    async def _apply(self, lease: str, layer: Blob, diff_id: str, parent: str, name: str) -> None:
        key = f"extract-{random.getrandbits(64):016x} {name}"
        prepare = api.PrepareSnapshotRequest(snapshotter=self._snapshotter, key=key, parent=parent)
        folders: list[Path] = []
        try:
            reply = await self._connection.unary(
                "snapshots.v1.Snapshots/Prepare", prepare, api.MountsResponse, lease=lease
            )
            folders = _written_folders(reply.mounts)
            apply_reply = await self._connection.unary(
                "diff.v1.Diff/Apply",
                api.ApplyRequest(diff=image_model.descriptor(layer), mounts=reply.mounts),
                api.ApplyResponse,
                lease=lease,
                timeout_ms=APPLY_TIMEOUT_MS,
            )
            if apply_reply.applied.digest != diff_id:
                raise InvalidImage(f"layer {layer.digest} does not unpack to {diff_id}: the image is damaged")
            await trio.to_thread.run_sync(_sync, folders)
            commit = api.CommitSnapshotRequest(snapshotter=self._snapshotter, name=name, key=key)
            await self._connection.do("snapshots.v1.Snapshots/Commit", commit, lease=lease)
        except BaseException as error:
            with trio.move_on_after(CLEAN_WAIT_MS / 1000, shield=True):
                if isinstance(error, NoSpace):
                    # Free some space, since containerd must write to its database to remove the snapshot.
                    await trio.to_thread.run_sync(_empty_folders, folders)
                with contextlib.suppress(RuntimeFailure):  # on failure, it is removed when the lease ends
                    await self.remove(key)
            if not isinstance(error, AlreadyExists):  # another client of this containerd unpacked it first
                raise


def root_label(snapshotter: str) -> str:
    """Returns the label by which an image's configuration keeps its top snapshot alive."""
    return f"containerd.io/gc.ref.snapshot.{snapshotter}"


def _sync(folders: Iterable[Path]) -> None:
    """Syncs a layer to disk. containerd does not, and would trust a layer with empty files after a power cut."""
    try:
        for folder in filter(Path.exists, folders):  # containerd may have a mount namespace of its own
            durable.sync_tree(folder)
    except OSError as error:
        kind = NoSpace if error.errno in (errno.ENOSPC, errno.EDQUOT) else RuntimeFailure
        raise kind(f"an unpacked layer cannot be written to containerd's disk: {error.strerror}") from error


def _written_folders(mounts: Iterable[api.Mount]) -> list[Path]:
    """Returns the folders that receive writes: a bind's source or an overlay's upperdir."""
    folders = [mount.source for mount in mounts if mount.type == "bind"]
    options = [option for mount in mounts for option in mount.options]
    folders += [option.removeprefix("upperdir=") for option in options if option.startswith("upperdir=")]
    return [Path(folder) for folder in folders]


def _empty_folders(folders: Iterable[Path]) -> None:
    """Empties the folders, skipping entries that cannot be removed."""
    for folder in folders:
        if not folder.is_dir():
            continue
        for entry in folder.iterdir():
            if entry.is_dir() and not entry.is_symlink():
                shutil.rmtree(entry, ignore_errors=True)
            else:
                with contextlib.suppress(OSError):
                    entry.unlink()
