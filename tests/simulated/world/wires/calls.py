"""The client's side of a simulated gRPC call, and its two interfaces: grpc.aio's and the blocking one."""

from __future__ import annotations

import math
from collections.abc import AsyncIterator, Callable, Generator, Iterable
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any

import grpc
import trio

from proto.process.grpc_trio import Aborted
from tests.simulated.world.processor import MESSAGE_S
from tests.simulated.world.wires.http2 import Connection, Flow, Status, too_large
from tests.simulated.world.wires.server import Context

if TYPE_CHECKING:
    from tests.simulated.world.wires.channel import Channel

_CANCELLED = Status(grpc.StatusCode.CANCELLED, "Locally cancelled by application!")
_TOO_LATE = Status(grpc.StatusCode.DEADLINE_EXCEEDED, "Deadline Exceeded")


@dataclass(frozen=True)
class RetryPolicy:
    attempts_max: int
    back_off_s: float
    codes: frozenset[grpc.StatusCode]


class Attempt:
    """One stream of a connection."""

    def __init__(self, call: Call, connection: Connection, timeout_s: float) -> None:
        self.call = call
        self.status: Status | None = None  # of the server; it counts once the replies before it are read
        self._connection = connection
        self._context = context = Context(connection.end.peer.upper, self)
        self.requests, self.replies = Flow(connection.end.peer, call.advance), context.replies
        self.answered = False
        connection.calls[self] = None
        connection.end.send(partial(context.on_headers, timeout_s))

    def send(self, data: bytes | None) -> None:
        if data is not None:
            self.requests.count(data)
        self._connection.end.send(partial(self._context.on_message, data))

    def reset(self) -> None:
        if self._leave():
            self._connection.end.send(self._context.lose)

    def on_message(self, data: bytes) -> None:
        if self in self._connection.calls:
            self.answered = True
            if refusal := too_large(data, self.call.channel.options):
                self.call.end(refusal)
            else:
                self.replies.arrived.append(data)
                self.call.advance()

    def on_status(self, status: Status) -> None:
        if self._leave():
            self.status = status
            self.call.advance()

    def lose(self, reason: str) -> None:
        self.on_status(Status(grpc.StatusCode.UNAVAILABLE, reason))

    def _leave(self) -> bool:
        return self._connection.calls.pop(self, False) is None


class Call:
    """`request`: the message, or for a stream of them an iterable, or None where they are written one by one."""

    def __init__(
        self,
        channel: Channel,
        path: str,
        serialise: Callable[[Any], bytes],
        parse: Callable[[bytes], Any],
        streams_in: bool,
        streams_out: bool,
        request: Any = None,
        *,
        timeout: float | None = None,
        metadata: Iterable[tuple[str, str]] | None = None,
        wait_for_ready: bool | None = None,
    ) -> None:
        if channel.state is grpc.ChannelConnectivity.SHUTDOWN:
            raise grpc.aio.UsageError("Channel is closed.")
        self.channel, self.path, self.wait_for_ready = channel, path, wait_for_ready
        self.metadata = tuple(metadata or ())
        self.status: Status | None = None
        self._serialise, self._parse, self._streams_out = serialise, parse, streams_out
        self._reply: Any = None
        self._attempt: Attempt | None = None
        self._attempts = 1
        self._policy = channel.retry_policies.get(path)
        self._unsent = iter(request) if streams_in and request is not None else None
        self._kept: list[bytes | None] = [] if streams_in else [serialise(request), None]  # for the next attempt
        self._deadline_s = math.inf if timeout is None else channel.owner.simulation.now_s + timeout
        channel.calls[self] = None
        channel.owner.host.wires.calls_made[path] += 1
        if timeout is not None:
            channel.owner.later(max(timeout, 0.0), partial(self.end, _TOO_LATE))
        channel.dispatch(self)

    def cancel(self) -> bool:
        return self.end(_CANCELLED)

    def cancelled(self) -> bool:
        return self.status is not None and self.status.code is grpc.StatusCode.CANCELLED

    def done(self) -> bool:
        return self.status is not None

    # ---- for the channel and the attempt --------------------------------------------------------------

    def begin(self, connection: Connection) -> None:
        self._attempt = Attempt(self, connection, self._deadline_s - self.channel.owner.simulation.now_s)
        for data in self._kept:
            self._attempt.send(data)
        self.advance()

    def lose(self, reason: str) -> None:
        """There is no connection."""
        self._retry_or_end(Status(grpc.StatusCode.UNAVAILABLE, reason))

    def advance(self) -> None:
        """Something has arrived."""
        attempt = self._attempt
        if self.status is not None or attempt is None:
            return
        if not self._streams_out and attempt.replies.arrived:
            self._reply = self._parse(attempt.replies.take())
        if attempt.status is not None and not attempt.replies.arrived:
            self._retry_or_end(attempt.status)
            return
        while self._unsent is not None and attempt.requests.has_room and attempt.status is None:
            message = next(self._unsent, None)
            if message is None:
                self._unsent = None
            self._send(message)
        self._changed()

    def end(self, status: Status) -> bool:
        if self.status is not None:
            return False
        self.status = status
        del self.channel.calls[self]
        if self._attempt is not None:
            self._attempt.reset()
        self._changed()
        return True

    def _retry_or_end(self, status: Status) -> None:
        policy, answered = self._policy, self._attempt is not None and self._attempt.answered
        if policy is None or answered or status.code not in policy.codes or self._attempts >= policy.attempts_max:
            self.end(status)
            return
        self._attempt, self._attempts = None, self._attempts + 1
        channel = self.channel
        channel.owner.later(channel.jittered(policy.back_off_s), lambda: self.done() or channel.dispatch(self))

    def _send(self, message: Any) -> None:
        data = None if message is None else self._serialise(message)
        if self._attempt is None or (self._policy is not None and not self._attempt.answered):
            self._kept.append(data)
        if self._attempt is not None:
            self._attempt.send(data)

    def _is_readable(self) -> bool:
        return self.status is not None or (self._attempt is not None and bool(self._attempt.replies.arrived))

    def _take(self) -> Any:
        message = self._parse(self._attempt.replies.take())
        self.advance()
        return message

    def _changed(self) -> None:
        raise NotImplementedError


class AsyncCall(Call):
    """As the calls of grpc.aio behave through `grpc_trio.call`: to cancel a task that waits cancels the call."""

    _cython_call = None  # `grpc_trio.patient` wraps it

    def __init__(self, *arguments: Any, **options: Any) -> None:
        self._waiting = trio.lowlevel.ParkingLot()
        self._done_writing = False
        super().__init__(*arguments, **options)

    def __await__(self) -> Generator[Any, None, Any]:
        return self._result().__await__()

    async def __aiter__(self) -> AsyncIterator[Any]:
        while (message := await self.read()) is not grpc.aio.EOF:
            yield message

    async def read(self) -> Any:
        await self._wait(self._is_readable)
        if self.status is None:
            return self._take()
        self._raise_for_status()
        return grpc.aio.EOF

    async def write(self, message: Any) -> None:
        if self.done() or self._done_writing:
            raise ConnectionAbortedError("this call is over: RPC already finished.")
        await self._wait(lambda: self.done() or self._attempt is not None)
        if not self.done():
            self._send(message)
            if not self._is_writable():
                await self._wait(self._is_writable)
        if self.done():
            self._raise_for_status()

    async def done_writing(self) -> None:
        if not self.done() and not self._done_writing:
            self._done_writing = True
            self._send(None)

    def _is_writable(self) -> bool:
        return self.done() or (self._attempt is not None and self._attempt.requests.has_room)

    async def _result(self) -> Any:
        await self._wait(self.done)
        self._raise_for_status()
        return self._reply

    async def _wait(self, condition: Callable[[], bool]) -> None:
        try:
            if condition():
                await trio.lowlevel.checkpoint()
            while not condition():
                await self._waiting.park()
            if self.channel.owner.process is not None:
                await self.channel.owner.host.processor.work(MESSAGE_S)
        except trio.Cancelled:
            self.cancel()
            raise

    def _raise_for_status(self) -> None:
        status = self.status
        if status is _CANCELLED:
            raise Aborted("the connection was closed")
        if status.code is not grpc.StatusCode.OK:
            trailers = grpc.aio.Metadata(*status.trailers)
            raise grpc.aio.AioRpcError(status.code, grpc.aio.Metadata(), trailers, status.details)

    def _changed(self) -> None:
        self._waiting.unpark_all()


class BlockingCall(Call, grpc.RpcError):
    """As what a blocking stub returns: a future, an iterator of replies, and the error that both raise."""

    def __init__(self, *arguments: Any, **options: Any) -> None:
        self._callbacks: list[Callable[[BlockingCall], object]] = []
        super().__init__(*arguments, **options)

    def __str__(self) -> str:
        return f"{self.path}: {self.status}"

    def __iter__(self) -> BlockingCall:
        return self

    def __next__(self) -> Any:
        self._wait(self._is_readable)
        if self.status is None:
            return self._take()
        self.result()
        raise StopIteration

    def result(self) -> Any:
        if self.exception() is not None:
            raise self
        return self._reply

    def exception(self) -> BlockingCall | None:
        return None if self.code() is grpc.StatusCode.OK else self

    def code(self) -> grpc.StatusCode:
        self._wait(self.done)
        return self.status.code

    def details(self) -> str:
        self._wait(self.done)
        return self.status.details

    def trailing_metadata(self) -> tuple[tuple[str, str], ...]:
        self._wait(self.done)
        return self.status.trailers

    def add_done_callback(self, callback: Callable[[BlockingCall], object]) -> None:
        if self.done():
            callback(self)
        else:
            self._callbacks.append(callback)

    def _wait(self, condition: Callable[[], bool]) -> None:
        if not condition():
            self.channel.wait(condition, f"an answer to {self.path}")

    def _changed(self) -> None:
        owner = self.channel.owner
        self.channel.on_change()
        while self._callbacks and self.done():  # gRPC calls them in a thread of its own, never inside `cancel`
            owner.later(0, partial(owner.context().run, self._callbacks.pop(0), self))


grpc.RpcContext.register(BlockingCall)


class BlockingMethod:
    def __init__(self, channel: Channel, path: str, serialise: Any, parse: Any, streams_in: bool, streams_out: bool):
        self.future = partial(BlockingCall, channel, path, serialise, parse, streams_in, streams_out)
        self._streams_in, self._streams_out = streams_in, streams_out

    def __call__(self, request: Any, **options: Any) -> Any:
        if self._streams_in and self._streams_out:
            raise NotImplementedError("a blocking call that streams both ways needs a thread: use an async channel")
        call = self.future(request, **options)
        return call if self._streams_out else call.result()
