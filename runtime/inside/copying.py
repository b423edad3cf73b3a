"""Streams archives into and out of running containers, in threads that have their own concurrency limit."""

from __future__ import annotations

import errno
import os
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import TypeVar

import trio

from proto.hands_pb2 import CopyFromReply, CopyFromRequest, CopyTarget, CopyToReply
from proto.rules.copy_rules import CopyRefused
from runtime.errors import InvalidRequest, NoSpace, NotFound, NotPossible, RuntimeFailure
from runtime.inside.files import ContainerFiles, files_of
from runtime.runtime import Runtime

T = TypeVar("T")
Receive = Callable[[], Awaitable[bytes | None]]

COPIES_MAX = 16
_ERROR_MESSAGES = {
    errno.ENOENT: "there is no such file or folder",
    errno.ENOTDIR: "something on the way to it is no folder, or a folder was to replace a file",
    errno.EISDIR: "a folder is there, and a file does not replace one",
    errno.ENOTEMPTY: "a folder is there, and a file does not replace one",
    errno.EROFS: "it is read-only for the container",
    errno.EBUSY: "something is mounted there, and it cannot be replaced",
    errno.ELOOP: "its links lead in a circle, or out of the container",
}


class CopyRunner:
    """Runs up to COPIES_MAX copies at once on a host, and refuses any more."""

    def __init__(self, runtime: Runtime) -> None:
        self._runtime = runtime
        self._threads = trio.CapacityLimiter(COPIES_MAX)
        self._active_copies = 0

    async def copy_from(self, request: CopyFromRequest, send: Callable[[CopyFromReply], Awaitable[None]]) -> None:
        """Sends a description of the source, then its archive. Raises RuntimeFailure."""

        async def copy(files: ContainerFiles) -> None:
            source, chunks = await self._run(lambda: files.source(request.path, request.follow_link), request.path)
            try:
                await send(CopyFromReply(source=source))
                while data := await self._run(lambda: next(chunks, b""), request.path):
                    await send(CopyFromReply(data=data))
            finally:
                chunks.close()

        await self._with_container_files(request.task_id, copy)

    async def copy_to(self, target: CopyTarget, receive: Receive) -> CopyToReply:
        """Unpacks an archive into the container.

        `receive` returns data, b"" at the end, or None if interrupted. Raises RuntimeFailure.
        """

        async def copy(files: ContainerFiles) -> CopyToReply:
            totals = await self._run(lambda: files.unpack(target, _ThreadReader(receive)), target.path)
            return CopyToReply(files=totals.file_count, bytes=totals.byte_count, skipped=totals.skipped)

        return await self._with_container_files(target.task_id, copy)

    async def _run(self, function: Callable[[], T], path: str) -> T:
        with _as_runtime_failures(path):
            return await trio.to_thread.run_sync(function, limiter=self._threads)

    async def _with_container_files(self, task_id: str, work: Callable[[ContainerFiles], Awaitable[T]]) -> T:
        if self._active_copies >= COPIES_MAX:
            raise NotPossible(f"the task's host makes {COPIES_MAX} copies already; try again when one of them is done")
        self._active_copies += 1
        try:
            process_id = await self._runtime.init_pid(task_id)
            try:
                with files_of(process_id) as files:
                    # The PID may have been reused before its root was opened. Later reuse is harmless.
                    if await self._runtime.init_pid(task_id) != process_id:
                        raise NotFound("the task is no longer running")
                    return await self._until_task_exits(task_id, lambda: work(files))
            except OSError as error:
                raise NotFound(f"the task is no longer running ({error.strerror or error})") from error
        finally:
            self._active_copies -= 1

    async def _until_task_exits(self, task_id: str, work: Callable[[], Awaitable[T]]) -> T:
        """Returns the result of `work`. Cancels it and raises RuntimeFailure if the task exits first."""
        results: list[T] = []
        failures: list[Exception] = []

        async def watch(scope: trio.CancelScope) -> None:
            try:
                await self._runtime.wait(task_id)
            except RuntimeFailure as error:
                failures.append(error)
            scope.cancel()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(watch, nursery.cancel_scope)
            try:
                results.append(await work())
            except Exception as error:  # raised below, outside of the nursery that would wrap it
                failures.append(error)
            nursery.cancel_scope.cancel()
        if results:
            return results[0]
        raise failures[0] if failures else NotFound("the task has ended while it was copied")


class _ThreadReader:
    """Lets a worker thread read a trio stream."""

    def __init__(self, receive: Receive) -> None:
        self._receive = receive

    def read(self, _count: int, /) -> bytes:
        data: bytes | None = trio.from_thread.run(self._receive)
        if data is None:
            raise CopyRefused("the copy broke off before its end")
        return data


@contextmanager
def _as_runtime_failures(path: str) -> Iterator[None]:
    """Converts file errors to RuntimeFailure."""
    try:
        yield
    except CopyRefused as error:
        raise InvalidRequest(str(error)) from error
    except OSError as error:
        raise _failure(error, path) from error


def _failure(error: OSError, path: str) -> RuntimeFailure:
    number = error.errno or 0
    where = str(error.filename) if error.filename else path
    if number in (errno.ENOSPC, errno.EDQUOT):
        return NoSpace(f"{where}: no space is left there, in the volume or on the disk of the task's host")
    message = f"{where}: {_ERROR_MESSAGES.get(number, os.strerror(number))}"
    return NotFound(message) if number == errno.ENOENT else NotPossible(message)
