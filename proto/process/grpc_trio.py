"""Lets trio use gRPC: asyncio hosts grpc.aio, and trio runs as its guest in the same thread.

`run` starts both. `call` awaits an asyncio awaitable from a trio task. `Portal` runs a trio function for an asyncio
task, as gRPC server handlers need. Cancellation propagates in both directions.
"""

from __future__ import annotations

import asyncio
import functools
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, TypeVar

import grpc
import outcome
import trio

from proto.process import trio_guest

T = TypeVar("T")


class Aborted(grpc.aio.AioRpcError, ConnectionAbortedError):
    """Reports that this side closed the channel during a call. The caller sees an ordinary lost connection."""

    def __init__(self, details: str) -> None:
        super().__init__(grpc.StatusCode.UNAVAILABLE, grpc.aio.Metadata(), grpc.aio.Metadata(), details)

    def __str__(self) -> str:
        return self.details() or ""


def run(main: Callable[..., Awaitable[T]], *arguments: Any) -> T:
    """Runs `main` under trio, as the guest of a new asyncio loop, and returns what it returns.

    Ctrl-C reaches the trio side as KeyboardInterrupt in its main task.
    """

    async def host() -> T:
        loop = asyncio.get_running_loop()
        finished: asyncio.Future[outcome.Outcome[T]] = loop.create_future()
        trio.lowlevel.start_guest_run(
            functools.partial(main, *arguments),
            run_sync_soon_threadsafe=loop.call_soon_threadsafe,
            run_sync_soon_not_threadsafe=trio_guest.schedule,
            done_callback=finished.set_result,
            host_uses_signal_set_wakeup_fd=True,
            restrict_keyboard_interrupt_to_checkpoints=True,
        )
        result = await finished
        return result.unwrap()

    return asyncio.run(host())


async def call(awaitable: Awaitable[T], grace_s: float = 0.0) -> T:
    """Awaits `awaitable` (a grpc.aio call, an asyncio future or coroutine) from a trio task.

    If the trio task is cancelled, this cancels the asyncio side after `grace_s`, and waits for it to end. Raises
    Aborted, or ConnectionAbortedError for a write to a stream that has already ended.

    If trio runs without asyncio, as in tests with a simulated cluster, the gRPC channels are trio-based fakes, and
    `awaitable` is awaited directly.
    """
    if not _asyncio_runs():
        return await awaitable
    future = asyncio.ensure_future(awaitable)
    task = trio.lowlevel.current_task()
    raise_cancel: Callable[[], Any] | None = None

    def done(_: asyncio.Future[T]) -> None:
        trio.lowlevel.reschedule(task)  # in guest mode, asyncio may call trio's synchronous functions

    def abort(cancel: Callable[[], Any]) -> trio.lowlevel.Abort:
        nonlocal raise_cancel
        raise_cancel = cancel
        if grace_s:
            future.get_loop().call_later(grace_s, future.cancel)
        else:
            future.cancel()
        return trio.lowlevel.Abort.FAILED

    future.add_done_callback(done)
    await trio.lowlevel.wait_task_rescheduled(abort)
    if raise_cancel is not None and (future.cancelled() or (grace_s and future.exception())):
        raise_cancel()
    if future.cancelled():
        raise Aborted("the connection was closed")
    try:
        return future.result()
    except asyncio.InvalidStateError as error:  # from a write to a stream that has ended meanwhile
        raise ConnectionAbortedError(f"this call is over: {error}") from error


def _asyncio_runs() -> bool:
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return False
    return True


class Portal:
    """Runs trio functions in `nursery` on behalf of asyncio tasks of the same thread."""

    def __init__(self, nursery: trio.Nursery) -> None:
        self._nursery = nursery
        self._token = trio.lowlevel.current_trio_token()

    async def enter(self, function: Callable[..., Coroutine[Any, Any, T]], *arguments: Any) -> T:
        """Runs `function(*arguments)` under trio for an asyncio task, and passes on its result or error.

        Cancelling the asyncio task cancels the trio task. Raises asyncio.CancelledError if something else cancelled the
        trio task, such as the daemon's shutdown.
        """
        loop = asyncio.get_running_loop()
        result: asyncio.Future[T] = loop.create_future()
        scope = trio.CancelScope()

        async def body() -> None:
            try:
                with scope:
                    value = await function(*arguments)
                    if not result.done():
                        result.set_result(value)
            except Exception as error:
                # Errors go to the caller, never to the shared nursery. The handler is outside the scope, so that the
                # scope first removes a cancellation that is grouped with the error.
                if not result.done():
                    result.set_exception(error)

        async def guarded() -> None:
            try:
                await body()
            finally:
                if not result.done():
                    result.cancel()

        def start() -> None:
            try:
                self._nursery.start_soon(guarded)
            except RuntimeError:  # the nursery is closed, because the daemon is shutting down
                result.cancel()

        self._token.run_sync_soon(start)
        try:
            return await result
        except asyncio.CancelledError:
            self._token.run_sync_soon(scope.cancel)
            raise


def with_server_status(stream: Any) -> Any:
    """Makes a client-streaming grpc.aio call end with the server's own status.

    If a write hits the end of the call before the status has arrived, grpc.aio (1.85, `_call.py`) invents one:
    "Internal error from Core". With this patch, the writer waits for the server's status instead.
    """
    stream._cython_call = _CallWithoutInternalError(stream._cython_call)
    return stream


class _CallWithoutInternalError:
    def __init__(self, inner: Any) -> None:
        self._inner = inner

    def __getattr__(self, name: str) -> Any:
        return getattr(self._inner, name)

    def set_internal_error(self, _details: str) -> None:
        """Ignores the invented status, so that the server's can arrive."""
