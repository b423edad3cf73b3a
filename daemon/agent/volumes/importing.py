"""Fills a volume of this host from an archive that an operator sends."""

from __future__ import annotations

import contextlib
import functools
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path
from typing import TypeVar

import trio

from daemon.agent.volumes.serving import VolumeServing
from daemon.node.errors import Kind, Refused
from daemon.node.host.view import HostView
from daemon.state.volumes import check_unused
from proto import volume_data_pb2 as messages
from proto.rules.copy_rules import CopyRefused
from spec.volumes.space import what_is_full
from storage import volume_import
from storage.errors import InvalidMount, NoSpace, StorageFailure
from storage.volumes import LocalVolumes

T = TypeVar("T")

IMPORTS_MAX = 4  # at once; restores have their own limit
Receive = Callable[[], Awaitable[bytes | None]]


class VolumeImports:
    """Imports archives into volumes. It refuses a volume that is in use, or has data that is not to be replaced."""

    def __init__(self, volumes: LocalVolumes, view: HostView, serving: VolumeServing) -> None:
        self._serving = serving
        self._view = view
        self._threads = trio.CapacityLimiter(IMPORTS_MAX)
        self._imports = trio.CapacityLimiter(IMPORTS_MAX)
        self._under_way: set[str] = set()
        volumes.forget_imports()

    async def run(self, target: messages.VolumeTarget, receive: Receive) -> messages.ImportVolumeReply:
        """Imports an archive. `receive` returns its bytes, b"" at the end, or None if it broke off. Raises Refused."""

        async def unpack(path: Path) -> messages.ImportVolumeReply:
            blocking = functools.partial(volume_import.unpack_beside, path, _Incoming(receive))
            done = await trio.to_thread.run_sync(blocking, limiter=self._threads)
            return messages.ImportVolumeReply(files=done.file_count, bytes=done.byte_count, warnings=done.warnings)

        if not self._imports.available_tokens:
            raise Refused(f"its host fills {IMPORTS_MAX} volumes already; try again when one is done", Kind.EXHAUSTED)
        async with self._imports:
            return await self.fill(target, unpack)

    async def fill(self, target: messages.VolumeTarget, unpack: Callable[[Path], Awaitable[T]]) -> T:
        """Swaps in the data that `unpack` puts beside the volume's folder (storage/volume_import.py)."""
        async with self.beside(target) as path:
            self._check(target, volume_import.holds_data(path))
            done = await unpack(path)
            # Nothing else runs between this check of the tasks and the rename: a later task mounts the new data.
            self._check(target, volume_import.holds_data(path))
            volume_import.put_in_place(path, target.replace)
            with trio.CancelScope(shield=True):
                await trio.to_thread.run_sync(volume_import.commit, path)
        return done

    @contextlib.asynccontextmanager
    async def beside(self, target: messages.VolumeTarget) -> AsyncIterator[Path]:
        """Yields the volume's folder to one caller at a time, then removes what is staged beside it. Raises Refused."""
        name = f"volume {target.app}/{target.volume}"
        if target.volume_id in self._under_way:
            raise Refused(f"{name} is already being filled", Kind.NOT_POSSIBLE)
        self._under_way.add(target.volume_id)
        kept: list[Path] = []
        try:
            async with self._serving.files(target.volume_id) as path:
                try:
                    kept = await trio.to_thread.run_sync(volume_import.replaced_folders, path)
                    yield path
                finally:
                    with trio.CancelScope(shield=True):
                        await trio.to_thread.run_sync(volume_import.clean_up, path)
        except NoSpace as error:
            volume = self._view.volume(target.volume_id)
            full = f"; {what_is_full(volume)}" if volume is not None else ""
            both = ". Its old data stay until the import is complete, so it needs room for both" * target.replace
            earlier = f". Deleting {kept[0]}, which an earlier restore has kept, makes room" if kept else ""
            raise Refused(f"{name}: {error}{full}{both}{earlier}", Kind.EXHAUSTED) from error
        except InvalidMount as error:
            raise Refused(f"{name}: {error}") from error
        except (StorageFailure, OSError) as error:
            raise Refused(f"{name}: {error}", Kind.NOT_POSSIBLE) from error
        finally:
            self._under_way.discard(target.volume_id)

    def _check(self, target: messages.VolumeTarget, holds_data: bool) -> None:
        if (volume := self._view.volume(target.volume_id)) is not None:
            check_unused(volume, self._view.tasks)
        if self._serving.pin_count(target.volume_id) > 1:  # its reader would miss what is deleted meanwhile
            name = f"volume {target.app}/{target.volume}"
            raise Refused(f"{name} is being exported or cloned; try again when that is done", Kind.NOT_POSSIBLE)
        if holds_data and not target.replace:
            raise Refused(
                f"volume {target.app}/{target.volume} already contains data; use --replace to overwrite it",
                Kind.NOT_POSSIBLE,
            )


class _Incoming:
    """Lets a thread read a stream that belongs to trio."""

    def __init__(self, receive: Receive) -> None:
        self._receive = receive

    def read(self, _count: int, /) -> bytes:
        data: bytes | None = trio.from_thread.run(self._receive)
        if data is None:
            raise CopyRefused("the archive broke off before its end")
        return data
