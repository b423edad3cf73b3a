"""Forwards one web UI user's API calls to the cluster, over a shared connection that fails over between voters."""

from __future__ import annotations

import contextlib
import math
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from dataclasses import dataclass
from typing import Any, Protocol, TypeVar
from urllib.parse import quote

import grpc
import trio
from grpc import StatusCode

from proto.rules.metadata import CA_REPLACED, EXPIRED, TENANT, TOO_FAST
from web.failure import Failure, exhausted, unauthenticated
from web.methods import Method

T = TypeVar("T")

CALLS_MAX = 100  # concurrent calls of one identity
THREADS_MAX = 2000  # each stream has one
ATTEMPTS_MAX = 3
RATE_LIMITED_S_MAX = 30.0  # how long a rate-limited call is retried
UNCHECKED_S_MAX = 2.0  # if the last check of the voter is older, it is checked before a call
WATCH_INTERVAL_S = 5.0  # between checks while calls are open: a host without power closes no connection
MISSED_CHECKS_MAX = 2  # after this many unanswered checks in a row, the voter's streams are closed
CONNECTION_S_MAX = 120.0  # older connections get no new calls; connecting renews the certificate and the list of voters

_threads = trio.CapacityLimiter(THREADS_MAX)


class Connection(Protocol):
    """Represents a connection to one voter. The methods block."""

    @property
    def is_tunnel(self) -> bool:
        """Returns whether reconnecting would take another SSH login."""

    def open(self) -> grpc.Channel:
        """Connects to the voter. Raises Failure."""

    def has_leader(self) -> bool | None:
        """Returns whether the voter has a leader, or None if it does not answer."""

    def successor(self, *, failed: bool) -> Connection:
        """Returns the next connection, not yet open. After a failure it prefers the other voters."""

    def close(self) -> None: ...


@dataclass(frozen=True)
class Call:
    method: Method
    tenant: str = ""
    timeout_s: float | None = None


@dataclass
class _OpenConnection:
    connection: Connection
    channel: grpc.Channel
    opened_s: float
    checked_s: float
    calls: int = 0
    failed: bool = False
    missed_checks: int = 0  # in a row


async def in_thread(function: Callable[..., T], *arguments: Any) -> T:
    """Runs a function in a thread. On cancellation, the thread is abandoned and ends by itself."""
    return await trio.to_thread.run_sync(function, *arguments, abandon_on_cancel=True, limiter=_threads)


class Upstream:
    """Makes one identity's calls to the cluster."""

    def __init__(self, connection: Connection, tenant: str = "") -> None:
        """Stores the connection without opening it. `tenant` is the default for calls that name none."""
        self._connection = connection
        self._tenant = tenant
        self._open_connection: _OpenConnection | None = None
        self._connect_lock = trio.Lock()
        self._failure: tuple[float, Failure] | None = None  # the latest failure to connect
        self._calls: set[trio.CancelScope] = set()
        self._closed = False

    @property
    def is_busy(self) -> bool:
        return bool(self._calls)

    def close(self) -> None:
        """Closes the connection, and cancels the open calls."""
        self._closed = True
        for scope in self._calls:
            scope.cancel()
        self._stop_using_connection()

    async def call(
        self, call: Call, request: bytes | Iterator[bytes], deliver: Callable[[bytes], Awaitable[None]]
    ) -> None:
        """Makes a call, and passes each reply to `deliver`. Raises Failure.

        It retries a call that was refused before it began, and a read-only call that has had no reply yet.
        """
        delivered = False

        async def deliver_and_record(reply: bytes) -> None:
            nonlocal delivered
            delivered = True
            await deliver(reply)

        attempts = 0
        rate_limit_deadline_s = trio.current_time() + RATE_LIMITED_S_MAX
        with self._counting_call(call):
            while True:
                async with self._using_channel() as active:
                    failure = await self._attempt(active, call, request, deliver_and_record)
                if failure is None:
                    return
                is_unavailable = failure.code == StatusCode.UNAVAILABLE
                has_stale_credentials = failure.refusal in (EXPIRED, CA_REPLACED)
                if has_stale_credentials or (is_unavailable and not (failure.refusal and active.connection.is_tunnel)):
                    active.failed = True
                if failure.refusal == TOO_FAST:  # no backoff is needed, since the daemon delays this refusal
                    should_retry = trio.current_time() < rate_limit_deadline_s
                else:
                    attempts += 1
                    should_retry = attempts < ATTEMPTS_MAX and (
                        has_stale_credentials or (is_unavailable and not call.method.changes)
                    )
                if not should_retry or delivered or not isinstance(request, bytes):
                    raise failure

    @contextlib.contextmanager
    def _counting_call(self, call: Call) -> Iterator[None]:
        if len(self._calls) >= CALLS_MAX or not _threads.available_tokens:
            raise exhausted("too many calls are open; close some tabs or streams")
        with trio.move_on_after(call.timeout_s or math.inf) as scope:
            self._calls.add(scope)
            try:
                yield
            finally:
                self._calls.remove(scope)
        if scope.cancelled_caught:
            raise _session_ended() if self._closed else Failure(StatusCode.DEADLINE_EXCEEDED, "no answer in time")

    async def _attempt(
        self,
        active: _OpenConnection,
        call: Call,
        request: bytes | Iterator[bytes],
        deliver: Callable[[bytes], Awaitable[None]],
    ) -> Failure | None:
        tenant = call.tenant or self._tenant
        try:
            # On the wire every method is a stream in both directions.
            method: grpc.StreamStreamMultiCallable[bytes, bytes] = active.channel.stream_stream(call.method.path)
            replies = method(
                iter([request]) if isinstance(request, bytes) else request,
                timeout=call.timeout_s,
                metadata=((TENANT, quote(tenant, safe="*")),) if tenant else (),
            )
        except ValueError:  # the channel was closed
            return Failure(StatusCode.UNAVAILABLE, "the connection to the cluster was lost")
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._watch_connection, active)
            try:
                while (reply := await in_thread(next, replies, None)) is not None:
                    await deliver(reply)
            except grpc.RpcError as error:
                return Failure.of(error)
            finally:
                replies.cancel()
                nursery.cancel_scope.cancel()
        return None

    async def _watch_connection(self, active: _OpenConnection) -> None:
        while True:
            await trio.sleep(WATCH_INTERVAL_S)
            await self._check(active, WATCH_INTERVAL_S)
            if active is not self._open_connection or self._is_old(active):
                with contextlib.suppress(Failure):
                    await self._current()  # reconnecting refreshes an OIDC login, whose expiry would end the stream

    async def _check(self, active: _OpenConnection, unchecked_s_max: float) -> None:
        if trio.current_time() - active.checked_s < unchecked_s_max:
            return
        active.checked_s = trio.current_time()
        has_leader = await in_thread(active.connection.has_leader)
        active.failed |= not has_leader
        active.missed_checks = active.missed_checks + 1 if has_leader is None else 0
        if active.missed_checks >= MISSED_CHECKS_MAX:  # a voter that only lacks a leader still serves shells and logs
            active.connection.close()

    @contextlib.asynccontextmanager
    async def _using_channel(self) -> AsyncIterator[_OpenConnection]:
        active = await self._current()
        active.calls += 1
        try:
            yield active
        finally:
            active.calls -= 1
            if active is not self._open_connection and not active.calls:
                active.connection.close()

    async def _current(self) -> _OpenConnection:
        requested_s = trio.current_time()
        async with self._connect_lock:
            if self._failure is not None and self._failure[0] > requested_s:  # waiting callers share one failure
                raise self._failure[1]
            if (active := self._open_connection) is not None and not active.failed:
                await self._check(active, UNCHECKED_S_MAX)
            if active is not None and (active.failed or self._is_old(active)):
                self._stop_using_connection()
            if self._open_connection is None and not self._closed:
                await self._open()
            if self._closed:
                self._stop_using_connection()
            if self._open_connection is None:
                raise _session_ended()
            return self._open_connection

    async def _open(self) -> None:
        try:
            with trio.CancelScope(shield=True):  # otherwise the channel would leak
                channel = await in_thread(self._connection.open)
        except Failure as failure:
            self._failure = trio.current_time(), failure
            raise
        self._open_connection = _OpenConnection(self._connection, channel, trio.current_time(), trio.current_time())

    def _is_old(self, active: _OpenConnection) -> bool:
        return not active.connection.is_tunnel and trio.current_time() - active.opened_s > CONNECTION_S_MAX

    def _stop_using_connection(self) -> None:
        """Stops using the connection for new calls. Its open calls continue."""
        active = self._open_connection
        self._open_connection = None
        if active is not None:
            self._connection = active.connection.successor(failed=active.failed)
            if not active.calls:
                active.connection.close()


def _session_ended() -> Failure:
    return unauthenticated("the session has ended")
