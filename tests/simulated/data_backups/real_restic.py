"""The real restic for a simulated cluster, which cannot run programs: a process that was started before it does."""

from __future__ import annotations

import bisect
import contextlib
import io
import multiprocessing
import os
import time
from collections.abc import Callable, Iterator
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any

import trio

from proto.data_backups_pb2 import BackupAccess, BackupResult, BackupSnapshot
from storage.errors import StorageFailure
from storage.restic.process import Feed, ResticFailure, Write
from storage.restic.repository import Progress, Repository
from tests.simulated.data_backups.weak_keys import weaken_new_key


class Restic:
    """Has one repository for each location, below `folder`. Each call takes no simulated time."""

    def __init__(self, connection: Connection, folder: Path) -> None:
        self.folder = folder
        self.times: list[tuple[int, int]] = []  # real and simulated, in Unix milliseconds, at which backups began
        self._connection = connection

    def folder_of(self, location: str) -> Path:
        return self.folder / location.strip("/")

    def call(self, access: BackupAccess, name: str, *arguments: Any, **options: Any) -> Any:
        self._connection.send((access.SerializeToString(), name, arguments, options))
        failure, value = self._connection.recv()
        if failure is not None:
            raise ResticFailure(*failure)
        return value


@contextlib.contextmanager
def real_restic(folder: Path, programs: Path | None) -> Iterator[Restic]:
    """`programs`: the folder with restic, unless it is on PATH."""
    folder.mkdir()
    context = multiprocessing.get_context("spawn")
    own, other = context.Pipe()
    process = context.Process(target=_serve, args=(other, folder, programs))
    process.start()
    other.close()
    try:
        yield Restic(own, folder)
    finally:
        own.close()
        process.join()


def _serve(connection: Connection, folder: Path, programs: Path | None) -> None:
    if programs is not None:
        os.environ["PATH"] = f"{programs}:{os.environ['PATH']}"
    with contextlib.suppress(EOFError):
        while True:
            stored, name, arguments, options = connection.recv()
            access = BackupAccess.FromString(stored)
            access.repository = str(place := folder / access.repository.strip("/"))
            if options.get("initialised") is False:
                place.mkdir(exist_ok=True)
            access.environment.update(GOMAXPROCS="1", GOGC="off")  # a quarter less CPU for these tiny repositories
            repository = Repository(access, folder.with_name("restic-work"))
            try:
                value = trio.run(_call, repository, name, arguments, options)
                if name in ("initialise", "add_key"):
                    weaken_new_key(place, *arguments or [access.password])
                connection.send((None, value))
            except StorageFailure as error:
                connection.send(((str(error), getattr(error, "locked", False), getattr(error, "ids", ())), None))


async def _call(repository: Repository, name: str, arguments: tuple[Any, ...], options: dict[str, Any]) -> Any:
    """Functions cannot be sent, so data stand in for them."""
    output, files = io.BytesIO(), []

    async def keep(data: bytes) -> None:
        output.write(data)

    match name:
        case "now_unix_ms":
            return time.time_ns() // 1_000_000
        case "back_up_stream":
            return await repository.back_up_stream(arguments[0], lambda write: write(arguments[1]), *arguments[2:])
        case "dump":
            await repository.dump(*arguments, keep)
            return output.getvalue()
        case "files":
            await repository.files(*arguments, lambda *file: files.append(file))
            return files
    return await getattr(repository, name)(*arguments, **options)


def _quiet(*_: int) -> None:
    pass


class RealRepository:
    """As `Repository`. Snapshots have the times of the simulation."""

    def __init__(self, restic: Restic, access: BackupAccess, now_unix_ms: Callable[[], int]) -> None:
        self._restic, self._access, self._now_unix_ms = restic, access, now_unix_ms

    def __getattr__(self, name: str) -> Any:
        async def method(*arguments: Any, **options: Any) -> Any:
            await trio.sleep(0.01)
            if name.startswith("back_up"):
                self._restic.times.append((self._restic.call(self._access, "now_unix_ms"), self._now_unix_ms()))
            return self._restic.call(self._access, name, *arguments, **options)

        return method

    async def snapshots(self) -> list[BackupSnapshot]:
        found, times = await self.__getattr__("snapshots")(), self._restic.times
        for each in found:
            each.unix_ms = times[bisect.bisect_right(times, each.unix_ms, key=lambda pair: pair[0]) - 1][1]
        return found

    async def back_up_folder(self, folder: Path, labels: Any, zone: str, _tell: Progress, *more: Any) -> BackupResult:
        return await self.__getattr__("back_up_folder")(folder, labels, zone, _quiet, *more)

    async def back_up_stream(self, name: str, feed: Feed, labels: Any, zone: str, _tell: Progress) -> BackupResult:
        content = io.BytesIO()

        async def write(data: bytes) -> None:
            content.write(data)

        await feed(write)
        return await self.__getattr__("back_up_stream")(name, content.getvalue(), labels, zone, _quiet)

    async def restore(self, snapshot_id: str, into: Path, _tell: Progress, *more: Any) -> None:
        await self.__getattr__("restore")(snapshot_id, into, _quiet, *more)

    async def dump(self, snapshot_id: str, path: str, write: Write) -> None:
        await write(await self.__getattr__("dump")(snapshot_id, path))

    async def files(self, snapshot_id: str, take: Callable[[str, int], None]) -> None:
        for path, size_bytes in await self.__getattr__("files")(snapshot_id):
            take(path, size_bytes)
