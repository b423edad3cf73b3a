"""Stands for grpc.aio's server. Gate and handlers are the real ones, and run as tasks of the server's process."""

from __future__ import annotations

import contextlib
import math
from collections.abc import AsyncIterator, Callable, Coroutine, Sequence
from functools import partial
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, NoReturn

import grpc
import trio

from daemon.node.rpc.access import Gate
from daemon.node.rpc.server import OPTIONS, STOP_GRACE_S
from tests.simulated.world.processor import CALL_S, MESSAGE_S
from tests.simulated.world.wires.http2 import OK, Connection, Credentials, Flow, Status, too_large
from tests.simulated.world.wires.tcp import End, Owner

if TYPE_CHECKING:
    from tests.simulated.world.wires.calls import Attempt

_OPTIONS = dict(OPTIONS)
_STREAM = {False: "unary", True: "stream"}
_STOPPED = Status(grpc.StatusCode.UNAVAILABLE, "Cancelling all calls")

STOP_S = 0.001  # until a stopping server has closed its port


class DirectPortal:
    """Stands for `Portal`: the server starts its handlers in the portal's nursery, so there is nothing to cross."""

    async def enter(self, function: Callable[..., Coroutine[Any, Any, Any]], *arguments: Any) -> Any:
        return await function(*arguments)


class Server:
    """`credentials`: asked at each handshake; None for a Unix socket."""

    def __init__(
        self,
        owner: Owner,
        nursery: trio.Nursery,
        gate: Gate,
        handlers: Sequence[grpc.GenericRpcHandler],
        credentials: Callable[[], Credentials] | None,
    ) -> None:
        self.owner, self.nursery, self.credentials = owner, nursery, credentials
        self.stopping = False
        self.accepted: dict[Accepted, None] = {}
        self.call_ended = trio.lowlevel.ParkingLot()
        self._gate, self._handlers = gate, handlers
        self._accepting = trio.StrictFIFOLock()

    @contextlib.asynccontextmanager
    async def serving(self, place: int | str) -> AsyncIterator[None]:
        """Raises OSError where the place is taken."""
        self.owner.listen(place, lambda end: Accepted(self, end))
        try:
            yield
        finally:
            with trio.CancelScope(shield=True):
                await trio.sleep(STOP_S)
            self.owner.stop_listening(place)
            self.stopping = True
            for accepted in self.accepted:
                accepted.end.send(accepted.on_go_away)
            with trio.move_on_after(STOP_GRACE_S, shield=True):
                while any(accepted.calls for accepted in self.accepted):
                    await self.call_ended.park()
            for accepted in list(self.accepted):
                accepted.close(_STOPPED.details)

    async def accept_call(self) -> None:
        """Waits for the calls that came earlier. grpc.aio accepts one at a time, so a call can expire unseen."""
        processor = self.owner.host.processor
        if processor.slow:
            async with self._accepting:
                await processor.work(CALL_S)

    async def handler_of(self, path: str, metadata: tuple[tuple[str, str], ...]) -> Any:
        async def find(details: Any) -> Any:
            return next(filter(None, (handler.service(details) for handler in self._handlers)), None)

        return await self._gate.intercept_service(find, SimpleNamespace(method=path, invocation_metadata=metadata))


class Accepted(Connection):
    """The server's side of a connection."""

    def __init__(self, server: Server, end: End) -> None:
        super().__init__(end, _OPTIONS, lambda _: server.accepted.pop(self, None))
        self.server = server
        self.client: Credentials | None = None
        self.on_go_away: Callable[[], object] = lambda: None
        server.accepted[self] = None
        end.upper = self

    def hello(self, answer: Callable[[Credentials | None], object]) -> None:
        self.end.send(partial(answer, self.server.credentials and self.server.credentials()))

    def finish_handshake(
        self, client: Credentials | None, ready: Callable[[], object], on_go_away: Callable[[], object]
    ) -> None:
        own, now_unix_ms = self.server.credentials, self.end.owner.host.clock.unix_ns() // 10**6
        if self.server.stopping or (own is not None and not (client and own().accepts(client, now_unix_ms))):
            self.close("the certificate is refused")
            return
        self.client, self.on_go_away = client, on_go_away
        self.keep_alive()
        self.end.send(ready)


class Context:
    """One call at the server; its public methods are those of grpc.aio.ServicerContext."""

    def __init__(self, accepted: Accepted, attempt: Attempt) -> None:
        self._accepted, self._attempt, self._end = accepted, attempt, accepted.end
        self._processor = accepted.end.owner.host.processor
        self._scope = trio.CancelScope()
        self._changed = trio.lowlevel.ParkingLot()
        self._handler: Any = None
        self._requests_ended = self._over = False
        self.replies = Flow(accepted.end.peer, self._changed.unpark_all)

    def peer(self) -> str:
        address = self._end.peer.address
        return "unix:" if address is None else f"ipv6:[{address}]:0" if ":" in address else f"ipv4:{address}:0"

    def auth_context(self) -> dict[str, list[bytes]]:
        client = self._accepted.client
        return {"x509_pem_cert": [client.certificate_pem]} if client is not None else {}

    def invocation_metadata(self) -> tuple[tuple[str, str], ...]:
        return self._attempt.call.metadata

    def time_remaining(self) -> float | None:
        return None if self._scope.deadline == math.inf else max(self._scope.deadline - trio.current_time(), 0.0)

    async def read(self) -> Any:
        await trio.lowlevel.checkpoint()
        return await self._read(MESSAGE_S)

    async def write(self, message: Any) -> None:
        data = self._handler.response_serializer(message)
        await trio.lowlevel.checkpoint()
        await self._processor.work(MESSAGE_S)
        self._send(data)
        while not self.replies.has_room:
            await self._changed.park()

    async def abort(self, code: grpc.StatusCode, details: str = "", trailing_metadata: Any = ()) -> NoReturn:
        self._finish(Status(code, details, tuple(trailing_metadata)))
        raise grpc.aio.AbortError("Locally aborted.")

    # ---- what the client sends ------------------------------------------------------------------------

    def on_headers(self, timeout_s: float) -> None:
        server = self._accepted.server
        if server.stopping:
            self._finish(_STOPPED)
            return
        self._accepted.calls[self] = None
        self._scope.deadline = server.owner.simulation.now_s + timeout_s
        try:
            server.owner.context().run(server.nursery.start_soon, self._serve, name=self._attempt.call.path)
        except RuntimeError:  # the nursery is closed
            self._abandon()

    def on_message(self, data: bytes | None) -> None:
        """None: the end of the requests."""
        if data is None:
            self._requests_ended = True
        elif refusal := too_large(data, _OPTIONS):
            self._finish(refusal)
            self._scope.cancel()
        else:
            self._attempt.requests.arrived.append(data)
        self._changed.unpark_all()

    def lose(self, _reason: str = "") -> None:
        self._forget()
        self._scope.cancel()

    # ---- serving it -----------------------------------------------------------------------------------

    async def _serve(self) -> None:
        try:
            with self._scope:
                status = await self._run_handler()
            if self._scope.cancelled_caught:
                status = Status(grpc.StatusCode.DEADLINE_EXCEEDED, "Deadline Exceeded")
        except Exception as error:
            status = Status(grpc.StatusCode.UNKNOWN, f"Unexpected {type(error)}: {error}")
        except trio.Cancelled:
            self._abandon()
            raise
        self._finish(status)

    def _abandon(self) -> None:
        """grpc.aio sends no status for a handler that is cancelled on its own side. The call ends when the garbage
        collector finds it, or else with the server."""
        owner = self._end.owner
        cancelled = Status(grpc.StatusCode.CANCELLED, "CANCELLED")
        owner.later(owner.host.wires.random.uniform(0, 2 * STOP_GRACE_S), partial(self._finish, cancelled))

    async def _run_handler(self) -> Status:
        call = self._attempt.call
        await self._accepted.server.accept_call()
        self._handler = handler = await self._accepted.server.handler_of(call.path, call.metadata)
        if handler is None:
            return Status(grpc.StatusCode.UNIMPLEMENTED, "Method not found!")
        serve = getattr(handler, f"{_STREAM[handler.request_streaming]}_{_STREAM[handler.response_streaming]}")
        reply = await serve(None if handler.request_streaming else await self._read(), self)
        if not handler.response_streaming:
            await self._processor.work(MESSAGE_S)
            self._send(handler.response_serializer(reply))
        return OK

    async def _read(self, cpu_s: float = 0.0) -> Any:
        requests = self._attempt.requests
        while not requests.arrived:
            if self._requests_ended:
                return grpc.aio.EOF
            await self._changed.park()
        if cpu_s:
            await self._processor.work(cpu_s)
        return self._handler.request_deserializer(requests.take())

    def _send(self, data: bytes) -> None:
        if not self._over:
            self.replies.count(data)
            self._end.send(partial(self._attempt.on_message, data))

    def _finish(self, status: Status) -> None:
        if not self._over:
            self._end.send(partial(self._attempt.on_status, status))
            self._forget()

    def _forget(self) -> None:
        self._over = True
        self._accepted.calls.pop(self, None)
        self._accepted.server.call_ended.unpark_all()
