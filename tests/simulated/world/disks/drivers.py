"""Volume drivers that need no root. An image is a folder, a mount is a symbolic link, and a stream is JSON.

IMAGE/live/data is the content, and IMAGE/POINT/data that of a point. Only folders and regular files are supported.
"""

from __future__ import annotations

import contextlib
import json
import os
import shutil
from collections.abc import AsyncIterator, Callable, Collection
from pathlib import Path
from typing import TYPE_CHECKING

import trio
import trio.testing

from proto.objects_pb2 import Volume
from proto.storage_pb2 import VolumeSnapshot
from spec.volumes.storage import BTRFS, is_incremental, is_tracked
from storage.drivers.driver import Driver
from storage.drivers.simple import CONTENT, Local
from storage.erase import remove_superseded as remove_tree
from storage.errors import NoSpace, StorageFailure
from storage.mount_sources import checked_source
from storage.tracking.marks import FINAL
from storage.trash import INNER

if TYPE_CHECKING:
    from tests.simulated.world.disks.host_disks import HostDisks

LIVE = "live"
BLOCK_BYTES = 4096


def _pack(top: Path, names: Collection[str]) -> dict[str, str | dict]:
    paths = (top / name for name in sorted(names) if os.path.lexists(top / name))
    return {path.name: _packed(path) for path in paths}


def _packed(path: Path) -> str | dict:
    if path.is_symlink():
        raise NotImplementedError(f"a link in a simulated volume: {path}")
    return _pack(path, [each.name for each in path.iterdir()]) if path.is_dir() else path.read_bytes().decode("latin-1")


def _unpack(tree: dict[str, str | dict], top: Path) -> None:
    """Replaces `top`."""
    remove_tree(top)
    top.mkdir()
    for name, content in tree.items():
        if isinstance(content, dict):
            _unpack(content, top / name)
        else:
            (top / name).write_bytes(content.encode("latin-1"))


class _FakeDriver(Driver):
    def __init__(self, disks: HostDisks, volume: Volume, folder: Path, mount_point: Path) -> None:
        super().__init__(volume, folder, mount_point)
        self._disks = disks

    async def unmount(self) -> None:
        await self._disks.unmount(self.mount_point)

    def _io(self) -> contextlib.AbstractAsyncContextManager[None]:
        if self.folder.name.startswith(".converting"):
            raise NotImplementedError("conversions are not simulated")
        return self._disks.io(self.folder.parent)

    @contextlib.asynccontextmanager
    async def _sent(self, read: Callable[[], object]) -> AsyncIterator[trio.abc.ReceiveStream]:
        stream = trio.testing.MemoryReceiveStream()
        async with self._io():
            stream.put_data(json.dumps(read()).encode())
        stream.put_eof()
        yield stream

    @contextlib.asynccontextmanager
    async def _taken(self, write: Callable[[dict], None]) -> AsyncIterator[trio.abc.SendStream]:
        stream = trio.testing.MemorySendStream()
        yield stream
        await stream.aclose()
        async with self._io():
            try:
                sent = json.loads(stream.get_data_nowait())
            except ValueError:
                raise StorageFailure("the stream is incomplete") from None
            write(sent)

    def _status(self, size_bytes: int) -> os.statvfs_result:
        blocks = size_bytes // BLOCK_BYTES
        free = max(blocks - 1 - self._disks.filled_bytes.get(self.volume.meta.id, 0) // BLOCK_BYTES, 0)
        return os.statvfs_result((BLOCK_BYTES, BLOCK_BYTES, blocks, free, free, 0, 0, 0, 0, 255))


class FakeLocal(_FakeDriver, Local):
    """The real driver, but for `tar`."""

    def sending(self, point: str, parent: str) -> contextlib.AbstractAsyncContextManager[trio.abc.ReceiveStream]:
        return self._sent(lambda: _pack(self.folder, CONTENT))

    @contextlib.asynccontextmanager
    async def receiving(self, parent: str) -> AsyncIterator[trio.abc.SendStream]:
        await self.receiver(parent)  # prepares the folder
        async with self._taken(lambda tree: _unpack(tree, self.folder / ".incoming")) as stream:
            yield stream


class FakeMemory(_FakeDriver):
    """Its folder is beside the mount points, so a power cut empties it."""

    async def mount(self) -> None:
        await trio.lowlevel.checkpoint()
        (self._content / "data").mkdir(parents=True, exist_ok=True)
        self._disks.attach(self._content, self.mount_point)

    async def unmount(self) -> None:
        """Its content outlives its tasks."""

    async def delete(self) -> None:
        await super().unmount()
        remove_tree(self._content)

    async def grow(self, in_use: bool) -> None:
        await trio.lowlevel.checkpoint()

    def space(self) -> os.statvfs_result | None:
        return self._status(self.volume.storage.size_bytes) if self.mount_point.is_symlink() else None

    @property
    def _content(self) -> Path:
        return self.mount_point.with_suffix(".memory")


class FakeImage(_FakeDriver):
    """With btrfs, points are inside the image and go with it. With xfs and ext4, they are beside it."""

    @property
    def data(self) -> Path:
        return self.mount_point / LIVE / "data"

    def data_at(self, point: str) -> Path:
        return checked_source(self.mount_point, point, "data").path

    async def create(self) -> None:
        if not self._image.exists():
            await self.unmount()
            async with self._io():
                self._format(self._image)
                (self._image / LIVE / "data").mkdir(parents=True)

    async def mount(self) -> None:
        await self._attach()
        checked_source(self.mount_point, LIVE, "data")

    def space(self) -> os.statvfs_result | None:
        return self._status(int((self.mount_point / ".size").read_text())) if self.mount_point.is_symlink() else None

    async def grow(self, in_use: bool) -> None:
        async with self._io():
            self._check_mounted()
            self._format(self._image)

    async def snapshot(self, name: str) -> str:
        if name not in await self.points():
            await self.mark(name)
        return name

    async def delete_snapshot(self, snapshot: VolumeSnapshot) -> None:
        async with self._io():
            remove_tree(self._points / snapshot.id)

    async def roll_back(self, snapshot: str) -> None:
        async with self._io():
            tree = {name: each for name, each in self._read(snapshot).items() if name != INNER}
            _unpack(tree | _pack(self._image / LIVE, [INNER]), self._image / LIVE)

    async def restore(self, point: str) -> None:
        if self._is_btrfs:
            await self._attach()
        elif self._image.exists():
            return
        async with self._io():
            tree = self._read(point)
            self._format(self._image)
            _unpack(tree, self._image / LIVE)
            if not is_incremental(self.volume.storage) or (self._is_tracked and not point.endswith(FINAL)):
                remove_tree(self._points / point)

    async def mark(self, point: str) -> None:
        if point.endswith(FINAL):
            await self.unmount()
        async with self._io():
            if is_incremental(self.volume.storage):
                if not self._is_tracked:
                    self._check_mounted()
                self._points.mkdir(exist_ok=True)
                shutil.copytree(self._image / LIVE, self._points / point)
            elif self.mount_point.is_symlink():
                raise StorageFailure(f"{self._image} is still in use")

    async def points(self) -> Collection[str]:
        if self._is_btrfs and self._image.exists():
            await self._attach()
        await trio.lowlevel.checkpoint()
        return self._names()

    async def keep_points(self, names: Collection[str]) -> None:
        if others := {*await self.points()} - {*names}:
            async with self._io():
                for name in others:
                    remove_tree(self._points / name)

    def sending(self, point: str, parent: str) -> contextlib.AbstractAsyncContextManager[trio.abc.ReceiveStream]:
        def read() -> dict:
            if not is_incremental(self.volume.storage):
                return {"parent": "", "tree": _packed(self._image / LIVE)}
            if self._is_btrfs:
                self._check_mounted()
            if point.endswith(FINAL) and self.mount_point.is_symlink():
                raise StorageFailure(f"{self._image} is still in use")
            self._check_point(parent)
            return {"parent": parent, "tree": self._read(point)}

        return self._sent(read)

    @contextlib.asynccontextmanager
    async def receiving(self, parent: str) -> AsyncIterator[trio.abc.SendStream]:
        def write(sent: dict) -> None:
            self._check_point(sent["parent"])
            self._disks.check_room(self.folder.parent)
            _unpack(sent["tree"], self.folder / "incoming")

        async with self._io():
            self._whole = not parent
            if not self._is_btrfs:
                remove_tree(self._image)
            elif parent:
                remove_tree(self._image / LIVE)
        async with self._taken(write) as stream:
            yield stream

    async def received(self, point: str) -> None:
        if self._is_btrfs and self._whole:
            await self.unmount()
        async with self._io():
            if self._is_btrfs and self._whole:
                remove_tree(self._image)
                self._format(self._image)
            if self._is_tracked:
                remove_tree(self._points)
            self._points.mkdir(exist_ok=True)
            remove_tree(self._points / point)
            (self.folder / "incoming").rename(self._points / point)

    @property
    def final_suffix(self) -> str:
        return FINAL if self._is_tracked else ""

    @property
    def _is_tracked(self) -> bool:
        return is_tracked(self.volume.storage)

    @property
    def _is_btrfs(self) -> bool:
        return self.volume.storage.file_system == BTRFS

    @property
    def _image(self) -> Path:
        return self.folder / "image"

    @property
    def _points(self) -> Path:
        return self._image if self._is_btrfs else self.folder / "points"

    def _names(self) -> list[str]:
        return sorted(each.name for each in self._points.glob("[!.]*") if each.name != LIVE)

    def _read(self, point: str) -> dict:
        self._check_point(point)
        return _packed(self._points / point)

    def _check_point(self, point: str) -> None:
        if point and not (self._points / point).is_dir():
            raise StorageFailure(f"it has no point {point}")

    def _check_mounted(self) -> None:
        if not self.mount_point.is_symlink():
            raise StorageFailure("it is no longer mounted")

    def _format(self, image: Path) -> None:
        try:
            self._disks.check_room(self.folder.parent)
        except OSError:
            raise NoSpace("the disk of its pool has no room for it") from None
        image.mkdir(exist_ok=True)
        (image / ".size").write_text(str(self.volume.storage.size_bytes))

    async def _attach(self) -> None:
        await trio.lowlevel.checkpoint()
        if not self.mount_point.is_symlink():
            async with self._io():
                self._image.stat()
                self._disks.attach(self._image, self.mount_point)
