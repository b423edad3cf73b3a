"""Implements the `local`, `memory` and `block` drivers.

`sender` and `receiver` move a volume to another host. A `point` names the state that is sent, and `parent` the base of
an incremental transfer. The `local` driver ignores both, and always sends all current files.
"""

from __future__ import annotations

import os
from collections.abc import Sequence
from pathlib import Path

import trio

from proto.objects_pb2 import Volume
from proto.process import durable
from storage import erase, population, project_record, volume_import
from storage.drivers.driver import Driver
from storage.errors import NotFound
from storage.mount_sources import checked_folder
from storage.mounting import MS_NODEV, MS_REMOUNT, Command, mount

_TAR = ("tar", "--numeric-owner", "--xattrs", "--xattrs-include=*", "--file=-", "--directory")
# ACLs are restored as extended attributes, because with --acls tar would look up their user names on this host.
_EXTRACT = (
    "--extract",
    "--ignore-zeros",
    "--xattrs-exclude=btrfs.*",
    "--xattrs-exclude=trusted.SGI_ACL_*",
    "--warning=no-timestamp",
)
# Turns warnings into failures, since tar only warns if the file system rejects an attribute.
_WARNINGS_FAIL = ("sh", "-c", 'said=$("$@" 2>&1) && test -z "$said" || { echo "$said" >&2; exit 1; }', "sh")
_INCOMING = ".incoming"
_RECEIVED = ".received"
# The entries of a volume's folder that move with it: the data, the list of files that a deploy uploaded into it, and a
# pending copy of the image's files.
CONTENT = ("data", project_record.RECORD, population.FILLED)


class Local(Driver):
    """Keeps the data in FOLDER/data, as storage/volumes.py does."""

    @property
    def data(self) -> Path:
        return self.folder / "data"

    @property
    def mounts(self) -> Sequence[Path]:
        return ()

    async def create(self) -> None:
        await self._make_data()

    async def mount(self) -> None:
        await trio.to_thread.run_sync(volume_import.recover, self.data)
        await trio.to_thread.run_sync(checked_folder, self.data)

    def sender(self, point: str, parent: str) -> Command:
        names = [name for name in CONTENT if (self.folder / name).exists()]
        return [*_TAR, self.folder, "--create", "--acls", "--sparse", "--format=posix", *names]

    async def receiver(self, parent: str) -> Command:
        for name in (_INCOMING, _RECEIVED):
            await trio.to_thread.run_sync(erase.scratch, self.folder / name)
        await trio.Path(self.folder / _INCOMING).mkdir(mode=0o700)
        return [*_WARNINGS_FAIL, *_TAR, self.folder / _INCOMING, *_EXTRACT]

    async def received(self, point: str) -> None:
        await trio.to_thread.run_sync(checked_folder, self.folder / _INCOMING / self.data.name)
        await trio.to_thread.run_sync(durable.replace, self.folder / _INCOMING, self.folder / _RECEIVED)

    async def restore(self, point: str) -> None:
        def blocking() -> None:
            for name in CONTENT:
                received_path = self.folder / _RECEIVED / name
                if received_path.exists() and not received_path.is_symlink():
                    erase.remove_superseded(self.folder / name)
                    received_path.replace(self.folder / name)
            durable.sync(self.folder)

        await trio.to_thread.run_sync(blocking)


class Memory(Driver):
    async def mount(self) -> None:
        if not os.path.ismount(self.mount_point):  # noqa: ASYNC240 in memory
            self._mount(MS_NODEV)
        await self._make_data()

    async def unmount(self) -> None:
        """Does nothing, because the content must outlive the tasks."""

    async def delete(self) -> None:
        await super().unmount()

    async def grow(self, in_use: bool) -> None:
        self._mount(MS_NODEV | MS_REMOUNT)

    def _mount(self, flags: int) -> None:
        mount("tmpfs", self.mount_point, "tmpfs", f"size={self.volume.storage.size_bytes},mode=755", flags)


class Block(Driver):
    def __init__(self, volume: Volume, folder: Path, mount_point: Path, device: Path) -> None:
        super().__init__(volume, folder, mount_point)
        self._device = device

    @property
    def data(self) -> Path:
        return self._device

    @property
    def mounts(self) -> Sequence[Path]:
        return ()

    async def create(self) -> None:
        """Checks that the host has not mounted the device."""
        os.close(await trio.to_thread.run_sync(os.open, self._device, os.O_RDONLY | os.O_EXCL))

    async def mount(self) -> None:
        if not await trio.Path(self._device).is_block_device():
            raise NotFound(f"{self._device} is not a block device")
