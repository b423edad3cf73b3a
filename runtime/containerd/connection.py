"""Maintains the connection to containerd, detects hangs and reconnects after a restart.

Methods are named as in "tasks.v1.Tasks/Start". Every failure is raised as an exception from runtime/errors.py. A
*lease* here is containerd's protection of content from garbage collection.
"""

from __future__ import annotations

import datetime
import logging
import os
import random
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Iterator
from contextlib import aclosing, asynccontextmanager, contextmanager
from pathlib import Path
from typing import Any, TypeVar

import grpc
import trio
from google.protobuf.empty_pb2 import Empty
from google.protobuf.message import Message
from grpc import aio

from proto import containerd_pb2 as api
from proto.process import ticker
from proto.process.backoff import Backoff
from proto.process.grpc_trio import call
from proto.process.signals import Signal
from runtime import errors

log = logging.getLogger(__name__)

Reply = TypeVar("Reply", bound=Message)

CALL_TIMEOUT_MS = 30_000
CONNECT_WAIT_MS = 5_000  # how long a call waits for a connection that is being made
MESSAGE_SIZE_BYTES_MAX = 16 * 1024 * 1024
RECONNECT_WAIT_MS_MIN = 50
RECONNECT_WAIT_MS_MAX = 2_000
SLOW_CALL_MS = 1_000  # a slower call triggers a liveness check
ANSWER_MS_MAX = 2_000  # timeout of a liveness check
UNANSWERED_MAX = 2  # consecutive timeouts after which containerd counts as hung
STREAM_WAIT_MS_MAX = 120_000  # per streamed message; the last one of a write waits for the disk
SUBSCRIBE_WAIT_MS = 10_000
HELLO_INTERVAL_MS = 30  # between the test events that show whether the subscription is active
HELLO_TOPIC = "/fairway/hello"
LEASE_LIFE_S = 6 * 3600
LEASE_PREFIX = "fairway-"

_CHANNEL_OPTIONS = [
    ("grpc.max_receive_message_length", MESSAGE_SIZE_BYTES_MAX),
    ("grpc.max_send_message_length", MESSAGE_SIZE_BYTES_MAX),
    ("grpc.use_local_subchannel_pool", 1),  # a new channel must not inherit an old one's back-off
]


class Connection:
    """Calls containerd, and reports its state in `healthy`, `error` and `version`."""

    def __init__(self, socket: Path, namespace: str) -> None:
        self._socket = socket
        self._namespace = namespace
        self._metadata = (("containerd-namespace", namespace),)
        self._channel: aio.Channel | None = None
        self._methods: dict[tuple[str, str], Any] = {}
        self._ready = trio.Event()
        self._changed = Signal()
        self._active_calls: set[object] = set()  # one token for each unary call in progress
        self._call_waiters = trio.lowlevel.ParkingLot()
        self.leases: set[str] = set()  # ids of the leases in use
        self.healthy = False
        self.error = "not connected yet"
        self.version = ""

    async def run(self, on_event: Callable[[api.Envelope], None], on_connected: Callable[[], None]) -> None:
        """Stays connected until cancelled.

        Calls `on_connected` whenever the event stream is established or containerd recovers from a hang. Later changes
        arrive as events; the caller must list the containers to learn of earlier ones.
        """
        backoff = Backoff(RECONNECT_WAIT_MS_MIN, RECONNECT_WAIT_MS_MAX)
        while True:
            connected = False
            try:
                async with (
                    self._channel_open(),
                    trio.open_nursery() as nursery,
                    aclosing(self._subscription()) as envelopes,
                ):
                    async for envelope in envelopes:
                        if not connected:
                            connected = True
                            on_connected()
                            nursery.start_soon(self._watch, on_connected)
                        if envelope.topic != HELLO_TOPIC:
                            on_event(envelope)
            except* (errors.RuntimeFailure, OSError) as group:
                self._lost(str(group.exceptions[0]))
            backoff.record(succeeded=connected)
            await trio.sleep(backoff.delay / 1000)

    async def unary(
        self,
        method: str,
        request: Message,
        reply_type: type[Reply],
        *,
        lease: str = "",
        timeout_ms: int | None = CALL_TIMEOUT_MS,
    ) -> Reply:
        """Makes a unary call, with no deadline if `timeout_ms` is None. Raises RuntimeFailure."""
        await self._wait_ready()
        metadata = self._metadata + ((("containerd-lease", lease),) if lease else ())
        seconds = None if timeout_ms is None else timeout_ms / 1000
        invoke = self._method("unary_unary", method, reply_type)
        self._active_calls.add(token := object())
        self._call_waiters.unpark_all()
        try:
            with _translate_errors(method):
                reply: Reply = await call(invoke(request, metadata=metadata, timeout=seconds))
        finally:
            self._active_calls.discard(token)
        return reply

    async def do(self, method: str, request: Message, *, lease: str = "") -> None:
        """Makes a unary call and discards the reply."""
        await self.unary(method, request, Empty, lease=lease)

    async def read(self, method: str, request: Message, reply_type: type[Reply]) -> AsyncGenerator[Reply, None]:
        """Yields the replies of a streaming call. Closing the iterator cancels the call."""
        await self._wait_ready()
        stream = self._method("unary_stream", method, reply_type)(request, metadata=self._metadata)
        try:
            while True:
                with _translate_errors(method), _message_timeout(method):
                    reply = await call(stream.read())
                if reply is aio.EOF:
                    return
                yield reply
        finally:
            stream.cancel()

    @asynccontextmanager
    async def exchange(
        self, method: str, reply_type: type[Reply], *, lease: str = ""
    ) -> AsyncIterator[Callable[[Message], Awaitable[Reply]]]:
        """Opens a bidirectional stream, and yields a function that sends one message and returns its reply."""
        await self._wait_ready()
        metadata = self._metadata + ((("containerd-lease", lease),) if lease else ())
        stream = self._method("stream_stream", method, reply_type)(metadata=metadata)

        async def send(request: Message) -> Reply:
            with _translate_errors(method), _message_timeout(method):
                try:
                    await call(stream.write(request))
                except aio.AioRpcError:
                    raise
                except Exception as error:  # the stream ended: its status says why
                    status = await call(stream.code())
                    details = await call(stream.details())
                    raise errors.from_status(method, status, str(details or error)) from None
                reply = await call(stream.read())
                if reply is aio.EOF:
                    status = await call(stream.code())
                    raise errors.from_status(method, status, "the stream ended early")
            answer: Reply = reply
            return answer

        try:
            yield send
        finally:
            stream.cancel()

    @asynccontextmanager
    async def lease(self, keep_on: type[errors.RuntimeFailure] | None = None) -> AsyncIterator[str]:
        """Yields a lease that protects content from garbage collection until the block ends.

        Unreferenced content is then collected at once. If the daemon dies or the block raises `keep_on`, the lease
        stays until it expires.
        """
        lease_id = f"{LEASE_PREFIX}{random.getrandbits(64):016x}"
        labels = {"containerd.io/gc.expire": _in_rfc3339(LEASE_LIFE_S)}
        keep_lease = False
        self.leases.add(lease_id)
        try:
            await self.do("leases.v1.Leases/Create", api.CreateLeaseRequest(id=lease_id, labels=labels))
            yield lease_id
        except errors.RuntimeFailure as error:
            keep_lease = keep_on is not None and isinstance(error, keep_on)
            raise
        finally:
            self.leases.discard(lease_id)
            if not keep_lease:
                with trio.move_on_after(CALL_TIMEOUT_MS / 1000, shield=True):
                    await self._end_lease(lease_id)

    async def _end_lease(self, lease_id: str) -> None:
        try:
            await self.do("leases.v1.Leases/Delete", api.DeleteLeaseRequest(id=lease_id, sync=True))
        except errors.RuntimeFailure as error:
            log.warning("lease %s stays until it expires: %s", lease_id, error)

    async def answers(self) -> bool:
        """Returns whether containerd responds, so that callers can tell whether a timeout was the container's fault."""
        return self.healthy and await self._answers() is True

    async def wait_changed(self) -> None:
        """Returns when `healthy` has changed."""
        await self._changed.next.wait()

    async def wait_healthy(self) -> None:
        """Waits, without a timeout, until containerd responds."""
        while not self.healthy:
            await self._ready.wait()
            if not self.healthy:
                await trio.sleep(RECONNECT_WAIT_MS_MIN / 1000)

    async def _wait_ready(self) -> None:
        if self.healthy:
            return
        with trio.move_on_after(CONNECT_WAIT_MS / 1000):
            await self.wait_healthy()
        if not self.healthy:
            raise errors.Unavailable(f"containerd at {self._socket} does not answer: {self.error}")

    def _method(self, kind: str, method: str, reply_type: type[Message]) -> Any:
        if self._channel is None:
            raise errors.Unavailable(f"containerd at {self._socket} does not answer: {self.error}")
        key = (kind, method)
        stub = self._methods.get(key)
        if stub is None:
            stub = getattr(self._channel, kind)(
                f"/containerd.services.{method}",
                request_serializer=_serialise,
                response_deserializer=reply_type.FromString,
            )
            self._methods[key] = stub
        return stub

    @asynccontextmanager
    async def _channel_open(self) -> AsyncIterator[None]:
        # Test the socket first, since a gRPC channel that connects before containerd listens backs off for a second.
        if len(os.fsencode(self._socket)) > 107:
            raise errors.RuntimeFailure(f"the socket path {self._socket} is longer than 107 bytes")
        (await trio.open_unix_socket(self._socket)).socket.close()
        self._channel = aio.insecure_channel(f"unix:{self._socket}", options=_CHANNEL_OPTIONS)
        self._methods = {}
        try:
            yield
        finally:
            self._note(healthy=False)
            channel = self._channel
            self._channel = None
            with trio.CancelScope(shield=True):
                await call(channel.close())

    async def _subscription(self) -> AsyncGenerator[api.Envelope, None]:
        """Yields events. The first proves that the subscription is active, so no later event is missed."""
        metadata = self._metadata
        version = self._method("unary_unary", "version.v1.Version/Version", api.VersionResponse)
        with _translate_errors("version.v1.Version/Version"):
            self.version = (await call(version(Empty(), metadata=metadata, timeout=5))).version
        await self._make_namespace()
        filters = [
            f'namespace=={self._namespace},topic~="^/tasks/(exit|oom)$"',
            f'namespace=={self._namespace},topic=="{HELLO_TOPIC}"',
        ]
        subscribe = self._method("unary_stream", "events.v1.Events/Subscribe", api.Envelope)
        stream = subscribe(api.SubscribeRequest(filters=filters), metadata=metadata)
        try:
            first_envelope = await self._wait_subscribed(stream)
            self.error = ""
            self._note(healthy=True)
            yield first_envelope
            while True:
                with _translate_errors("events.v1.Events/Subscribe"):
                    envelope = await call(stream.read())
                if envelope is aio.EOF:
                    raise errors.Unavailable("containerd ended the stream of events")
                yield envelope
        finally:
            stream.cancel()

    async def _watch(self, on_recovered: Callable[[], None]) -> None:
        """Detects hangs with a trivial call, since a hung containerd keeps its connections open.

        The channel and subscription are kept in case it recovers. They close if it exits.
        """
        timeouts = 0
        while True:
            is_alive = await self._answers()
            timeouts = timeouts + 1 if is_alive is False else 0
            if timeouts == UNANSWERED_MAX:
                self._lost(f"no answer for {UNANSWERED_MAX * ANSWER_MS_MAX // 1000} s: it hangs")
                self._note(healthy=False)
            elif is_alive and not self.healthy:
                log.warning("containerd at %s answers again", self._socket)
                self.error = ""
                self._note(healthy=True)
                on_recovered()
            if not timeouts:
                await self._wait_until_check_due()

    async def _wait_until_check_due(self) -> None:
        """Waits until the next periodic check is due, or until a call is slow."""
        with trio.move_on_at(ticker.next_tick(ticker.IDLE_INTERVAL_S)):
            while True:
                if not self._active_calls:
                    await self._call_waiters.park()
                earlier_calls = set(self._active_calls)
                await trio.sleep(SLOW_CALL_MS / 1000)
                if not earlier_calls.isdisjoint(self._active_calls):
                    return

    async def _answers(self) -> bool | None:
        """Returns whether containerd responds in time, or None on a lost connection, which `run` handles."""
        if self._channel is None:
            return None
        version = self._method("unary_unary", "version.v1.Version/Version", api.VersionResponse)
        try:
            await call(version(Empty(), metadata=self._metadata, timeout=ANSWER_MS_MAX / 1000))
        except aio.AioRpcError as error:
            return False if error.code() is grpc.StatusCode.DEADLINE_EXCEEDED else None
        except (aio.UsageError, ConnectionAbortedError):
            return None
        return True

    def _note(self, *, healthy: bool) -> None:
        """Sets `healthy`, and wakes those who wait for a change."""
        if healthy == self.healthy:
            return
        self.healthy = healthy
        if healthy:
            self._ready.set()
        else:
            self._ready = trio.Event()
        self._changed.set()

    async def _wait_subscribed(self, stream: Any) -> api.Envelope:
        """Publishes a test event repeatedly until the subscription delivers an event, and returns that event."""
        publish = self._method("unary_unary", "events.v1.Events/Publish", Empty)
        request = api.PublishRequest(topic=HELLO_TOPIC)
        request.event.type_url = "containerd.events.TaskOOM"
        envelopes: list[Any] = []

        with trio.move_on_after(SUBSCRIBE_WAIT_MS / 1000):
            async with trio.open_nursery() as nursery:

                async def receive() -> None:
                    with _translate_errors("events.v1.Events/Subscribe"):
                        envelopes.append(await call(stream.read()))
                    nursery.cancel_scope.cancel()

                nursery.start_soon(receive)
                while True:
                    with _translate_errors("events.v1.Events/Publish"):
                        await call(publish(request, metadata=self._metadata, timeout=5))
                    await trio.sleep(HELLO_INTERVAL_MS / 1000)
        if not envelopes or envelopes[0] is aio.EOF:
            raise errors.Unavailable("containerd does not deliver events")
        first_envelope: api.Envelope = envelopes[0]
        return first_envelope

    async def _make_namespace(self) -> None:
        create = self._method("unary_unary", "namespaces.v1.Namespaces/Create", Empty)
        request = api.CreateNamespaceRequest(namespace=api.Namespace(name=self._namespace))
        try:
            with _translate_errors("namespaces.v1.Namespaces/Create"):
                await call(create(request, metadata=self._metadata, timeout=5))
        except errors.AlreadyExists:
            pass

    def _lost(self, reason: str) -> None:
        """Records why containerd is unavailable, and logs the reason if it is new."""
        if reason != self.error:
            log.warning("containerd at %s: %s", self._socket, reason)
        self.error = reason


class _translate_errors:
    """Translates gRPC errors into those of runtime/errors.py."""

    def __init__(self, method: str) -> None:
        self._method = method

    def __enter__(self) -> None:
        return None

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        if isinstance(error, aio.AioRpcError):
            raise errors.from_status(self._method, error.code(), error.details() or "") from None
        if isinstance(error, (aio.UsageError, ConnectionAbortedError)):
            raise errors.Unavailable(f"the connection to containerd closed during {self._method}") from None


@contextmanager
def _message_timeout(method: str) -> Iterator[None]:
    """Limits the wait for one message. The stream as a whole has no deadline."""
    with trio.move_on_after(STREAM_WAIT_MS_MAX / 1000) as scope:
        yield
    if scope.cancelled_caught:
        raise errors.TimedOut(f"containerd does not go on with {method} for {STREAM_WAIT_MS_MAX // 1000} s")


def _serialise(message: Message) -> bytes:
    return message.SerializeToString()


def _in_rfc3339(seconds: int) -> str:
    moment = datetime.datetime.now(datetime.UTC) + datetime.timedelta(seconds=seconds)
    return moment.strftime("%Y-%m-%dT%H:%M:%SZ")
