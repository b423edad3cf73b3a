"""Bounds the uploads and pulls that are under way on the leader, per tenant.

An `Importer` describes who brings an image into the cluster; its `owner` is the tenant that is charged for it.
"""

from __future__ import annotations

import contextlib
from collections import Counter
from collections.abc import AsyncIterator, Iterable
from dataclasses import dataclass
from pathlib import Path

import trio

from daemon.node.errors import Kind, Refused
from daemon.node.host.disk_space import ImageSpace
from daemon.state.images import Importer
from daemon.state.quota import quota_of
from daemon.state.tenants import tenant_of
from proto import objects_pb2 as objects
from raft.store import Store
from spec.formatting import bytes_text

WAITING_MAX = 100  # transfers that may wait for a slot
ARCHIVE_OVERHEAD_BYTES = 1 << 20  # an archive is a little larger than its images


@dataclass(frozen=True)
class TransferKind:
    """Names a kind of transfer, and says how many of it one tenant may run at once."""

    name: str
    at_once_max: int


PULLS = TransferKind("pulls", 2)  # few, because pulls share the leader's network link and disk
UPLOADS = TransferKind("uploads", 4)


class TransferLimiter:
    """Limits transfers.

    `store` is the whole store, not a caller's restricted view. `folder` holds uploads and downloads until they are
    verified.
    """

    def __init__(self, store: Store, disk_space: ImageSpace, folder: Path) -> None:
        self.folder = folder
        self._store = store
        self._disk_space = disk_space
        self._semaphores: dict[tuple[TransferKind, str, bool], trio.Semaphore] = {}
        self._reserved_bytes: Counter[str] = Counter()  # by the tenant whose quota counts them

    @contextlib.asynccontextmanager
    async def slot(self, kind: TransferKind, importer: Importer) -> AsyncIterator[Reservation]:
        """Waits for a free slot, behind the tenant's own transfers only. Raises Refused."""
        await trio.to_thread.run_sync(lambda: self.folder.mkdir(parents=True, exist_ok=True))
        key = (kind, importer.owner, importer.untrusted)
        semaphore = self._semaphores.setdefault(key, trio.Semaphore(kind.at_once_max))
        if semaphore.statistics().tasks_waiting >= WAITING_MAX:
            raise Refused(f"{WAITING_MAX} {kind.name} of images are waiting already; try again later", Kind.EXHAUSTED)
        async with semaphore:
            images = [image for image in self._store.table(objects.Image) if tenant_of(image) == importer.owner]
            reservation = Reservation(self, importer, _quota_headroom_bytes(self._store, importer.owner, images))
            try:
                yield reservation
            finally:
                self._reserved_bytes[importer.owner] -= reservation.size_bytes

    def grow(self, reservation: Reservation, size_bytes: int) -> None:
        """Grows a reservation.

        Only the tenant's own transfers count against the free space. Otherwise one tenant's registry could block all
        tenants by announcing bytes that it never sends.
        """
        owner = reservation.importer.owner
        others_bytes = self._reserved_bytes[owner] - reservation.size_bytes
        total_bytes = others_bytes + size_bytes
        if reservation.quota_headroom_bytes is not None and total_bytes > reservation.quota_headroom_bytes:
            others = ", with the other uploads and pulls under way" if others_bytes else ""
            raise Refused(
                f"the image does not fit into the quota of tenant {owner} "
                f"({bytes_text(quota_of(self._store, owner).image_bytes)} of images{others}); remove some with "
                f"`fairway image prune`, or have an admin raise it with `fairway quota set {owner} --images SIZE`",
                Kind.EXHAUSTED,
            )
        if reservation.importer.untrusted and not self._disk_space.has("", total_bytes, self.folder):
            raise Refused("the leader's disk has no room for the image; ask an admin to free space", Kind.EXHAUSTED)
        self._reserved_bytes[owner] = total_bytes
        reservation.size_bytes = size_bytes


@dataclass
class Reservation:
    """Holds the space that one transfer has reserved."""

    limiter: TransferLimiter
    importer: Importer
    quota_headroom_bytes: int | None  # what was left of the tenant's quota when the transfer began; None: no quota
    size_bytes: int = 0

    def grow_to(self, size_bytes: int) -> None:
        """Reserves space, which must happen before the bytes are written. Raises Refused."""
        if size_bytes > self.size_bytes:
            self.limiter.grow(self, size_bytes)


def _quota_headroom_bytes(store: Store, tenant: str, images: Iterable[objects.Image]) -> int | None:
    """Returns the remaining quota plus the largest image, which the new one may replace.

    The exact check follows when the image is committed to the store.
    """
    quota = quota_of(store, tenant)
    if not quota.HasField("image_bytes"):
        return None
    sizes = {image.manifest_digest: image.size_bytes for image in images}.values()
    return max(quota.image_bytes - sum(sizes), 0) + max(sizes, default=0) + ARCHIVE_OVERHEAD_BYTES
