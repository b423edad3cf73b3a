"""Makes a pool for images, and sends a volume to its copy."""

from __future__ import annotations

import contextlib
import subprocess

from proto.storage_pb2 import CopyHeader
from storage import mounting
from storage.errors import StorageFailure

ONE, TWO, THREE = (f"copy-00000{number}" for number in (1, 2, 3))


@contextlib.contextmanager
def xfs_pool(folder):
    pool, disk = folder / "pool", folder / "disk"
    subprocess.run(["mkfs.xfs", "-q", "-d", f"file,name={disk},size=2g"], check=True)
    mounting.mount_image(disk, pool, "xfs", "nouuid")
    disk.unlink()
    try:
        yield pool
    finally:
        subprocess.run(["umount", "--lazy", pool], check=True)
        pool.rmdir()


async def send(source, target, point, parent="", whole=True):
    await source.driver.mark(point)
    async with source.driver.sending(point, parent) as printed:
        data = b"".join([chunk async for chunk in printed])

    async def stream():
        yield data if whole else data[: len(data) // 2]
        if not whole:
            raise StorageFailure("broke off")

    await target.receive(CopyHeader(point=point, parent=parent), stream(), ())
    return len(data)
