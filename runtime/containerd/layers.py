"""Manages containers' writable layers.

A *kept* layer is one that outlives its container, because a containerd lease protects it from garbage collection.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

import trio

from proto import containerd_pb2 as api
from runtime.containerd.connection import Connection
from runtime.errors import AlreadyExists, NotFound, NotPossible
from runtime.written import remove_stale_files

# The layer's key follows this prefix. The clean-up of images would delete a lease with Fairway's usual prefix as a
# leftover.
_LEASE_PREFIX = "kept-layer-"


class Layers:
    """Creates, keeps and removes writable layers. All methods are idempotent and may raise RuntimeFailure."""

    def __init__(self, connection: Connection, snapshotter: str) -> None:
        self._connection = connection
        self._snapshotter = snapshotter

    async def prepare(self, key: str, top_snapshot: str) -> Sequence[api.Mount]:
        """Returns the mounts of the kept layer with this key, or else of a new one on top of an image."""
        method = "snapshots.v1.Snapshots/Prepare"
        request = api.PrepareSnapshotRequest(snapshotter=self._snapshotter, key=key, parent=top_snapshot)
        with suppress(AlreadyExists):
            return (await self._connection.unary(method, request, api.MountsResponse)).mounts
        if await self._is_kept(key):
            await self._check_unshared(key)
            if (folder := await self.folder(key)) is not None:
                await trio.to_thread.run_sync(remove_stale_files, folder)
            return await self._mounts(key)
        await self.remove_unless_kept(key)
        return (await self._connection.unary(method, request, api.MountsResponse)).mounts

    async def folder(self, key: str) -> Path | None:
        """Returns the folder that holds the container's changes, if the snapshotter has one."""
        for mount in await self._mounts(key):
            if mount.type == "bind":
                return Path(mount.source)
            for option in mount.options:
                if option.startswith("upperdir="):
                    return Path(option.removeprefix("upperdir="))
        return None

    async def keep(self, key: str) -> None:
        with suppress(AlreadyExists):
            await self._connection.do("leases.v1.Leases/Create", api.CreateLeaseRequest(id=_LEASE_PREFIX + key))
        resource = api.LeaseResource(id=key, type=f"snapshots/{self._snapshotter}")
        request = api.AddLeaseResourceRequest(id=_LEASE_PREFIX + key, resource=resource)
        await self._connection.do("leases.v1.Leases/AddResource", request)

    async def kept(self) -> set[str]:
        """Returns the keys of all kept layers."""
        return await self._leased_keys(api.ListLeasesRequest())

    async def _is_kept(self, key: str) -> bool:
        return key in await self._leased_keys(api.ListLeasesRequest(filters=[f'id=="{_LEASE_PREFIX}{key}"']))

    async def _leased_keys(self, request: api.ListLeasesRequest) -> set[str]:
        reply = await self._connection.unary("leases.v1.Leases/List", request, api.ListLeasesResponse)
        return {lease.id.removeprefix(_LEASE_PREFIX) for lease in reply.leases if lease.id.startswith(_LEASE_PREFIX)}

    async def release(self, key: str) -> None:
        """Deletes a kept layer's lease. The layer is removed now, or together with the container that uses it."""
        with suppress(NotFound):
            await self._connection.do(
                "leases.v1.Leases/Delete", api.DeleteLeaseRequest(id=_LEASE_PREFIX + key, sync=True)
            )

    async def release_all(self) -> None:
        for key in await self.kept():
            await self.release(key)

    async def remove_unless_kept(self, key: str) -> None:
        if not await self._is_kept(key):
            with suppress(NotFound):
                await self._connection.do("snapshots.v1.Snapshots/Remove", self._request(key))

    async def _check_unshared(self, key: str) -> None:
        """Raises NotPossible if a second container uses the layer.

        After the cluster's state is restored, a container unknown to the leader may still be using it.
        """
        method = "containers.v1.Containers/List"
        request = api.ListContainersRequest()
        reply = await self._connection.unary(method, request, api.ListContainersResponse)
        if sum(container.snapshot_key == key for container in reply.containers) > 1:
            raise NotPossible("another container still uses its files")

    async def _mounts(self, key: str) -> Sequence[api.Mount]:
        reply = await self._connection.unary("snapshots.v1.Snapshots/Mounts", self._request(key), api.MountsResponse)
        return reply.mounts

    def _request(self, key: str) -> api.SnapshotKeyRequest:
        return api.SnapshotKeyRequest(snapshotter=self._snapshotter, key=key)
