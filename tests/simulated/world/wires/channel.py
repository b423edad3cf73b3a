"""Stands for a gRPC channel: it connects when it is used, and again after a back-off."""

from __future__ import annotations

import json
import math
from collections.abc import Callable, Iterable
from functools import cache, partial
from typing import Any

import grpc
from grpc import ChannelConnectivity as State

from daemon.node.identity.host_port import parse_host_port
from tests.simulated.world.wires.calls import AsyncCall, BlockingMethod, Call, RetryPolicy
from tests.simulated.world.wires.http2 import Connection, Credentials, seconds_of
from tests.simulated.world.wires.tcp import Dial, End, Owner

BACK_OFF_FACTOR, JITTER = 1.6, 0.2


class Channel:
    """`target` and `options` are gRPC's."""

    method_type: Callable[..., Any]  # of a stub's methods

    def __init__(
        self, owner: Owner, target: str, credentials: Credentials | None, options: Iterable[tuple[str, Any]]
    ) -> None:
        self.owner = owner
        self.options = dict(options)
        self.state = State.IDLE
        self.calls: dict[Call, None] = {}
        self.retry_policies = _retry_policies(self.options.get("grpc.service_config", "{}"))
        self._target, self._credentials = target, credentials
        self._place = (None, target.removeprefix("unix:")) if target.startswith("unix:") else parse_host_port(target, 0)
        self._queued: list[Call] = []
        self._dial: Dial | None = None  # of the try that is under way
        self._connection: Connection | None = None
        self._error = ""
        self._back_off_s = self._next_try_s = 0.0

    def unary_unary(self, path: str, **codecs: Any) -> Any:
        return self._method(False, False, path, **codecs)

    def unary_stream(self, path: str, **codecs: Any) -> Any:
        return self._method(False, True, path, **codecs)

    def stream_unary(self, path: str, **codecs: Any) -> Any:
        return self._method(True, False, path, **codecs)

    def stream_stream(self, path: str, **codecs: Any) -> Any:
        return self._method(True, True, path, **codecs)

    def _method(self, streams_in: bool, streams_out: bool, path: str, **codecs: Any) -> Any:
        serialise, parse = codecs["request_serializer"], codecs["response_deserializer"]
        return self.method_type(self, path, serialise, parse, streams_in, streams_out)

    def jittered(self, seconds: float) -> float:
        return seconds * self.owner.host.wires.random.uniform(1 - JITTER, 1 + JITTER)

    def dispatch(self, call: Call) -> None:
        if self.state is State.READY:
            call.begin(self._connection)
        elif self.state is State.TRANSIENT_FAILURE and not call.wait_for_ready:
            call.lose(self._error)
        else:
            self._queued.append(call)
            if self.state is State.IDLE:
                self.state, self._back_off_s = State.CONNECTING, 0.0
                self._connect()

    def _shut_down(self) -> None:
        self.state = State.SHUTDOWN
        for call in list(self.calls):
            call.cancel()
        self._hang_up()

    def _connect(self) -> None:
        if self.state is State.SHUTDOWN:
            return
        first_s = seconds_of(self.options, "grpc.initial_reconnect_backoff_ms", 1.0)
        back_off_s_max = seconds_of(self.options, "grpc.max_reconnect_backoff_ms", 120.0)
        self._back_off_s = min(self._back_off_s * BACK_OFF_FACTOR or first_s, back_off_s_max)
        wait_s = self.jittered(self._back_off_s)
        self._next_try_s = self.owner.simulation.now_s + wait_s
        self._dial = dial = Dial(self.owner, *self._place, lambda end: self.owner.run(partial(self._greet, dial, end)))
        try_s_max = max(wait_s, seconds_of(self.options, "grpc.min_reconnect_backoff_ms", 20.0))
        self.owner.later(try_s_max, partial(self._fail, dial, "Failed to connect to remote host: Timeout occurred"))

    def _greet(self, dial: Dial, end: End | None) -> None:
        if end is None:
            self._fail(dial, "Failed to connect to remote host: Connection refused")
        elif dial is not self._dial:
            end.close()
        elif not end.open:
            self._fail(dial, "Socket closed")
        else:
            self._connection = connection = Connection(end, self.options, lambda why: self._lost(dial, connection, why))
            end.send(partial(end.peer.upper.hello, partial(self._verify, dial, connection)))

    def _verify(self, dial: Dial, connection: Connection, server: Credentials | None) -> None:
        own, name = self._credentials, self.options.get("grpc.ssl_target_name_override")
        if own is not None and not own.accepts(server, self.owner.host.clock.unix_ns() // 10**6, name):
            self._fail(dial, "Ssl handshake failed: CERTIFICATE_VERIFY_FAILED")
            return
        ready, gone = partial(self._ready, dial), partial(self._lost, dial, connection, "GOAWAY received")
        connection.end.send(partial(connection.end.peer.upper.finish_handshake, own, ready, gone))

    def _ready(self, dial: Dial) -> None:
        if dial is self._dial:
            self.state, self._dial = State.READY, None
            self._connection.keep_alive()
            self._dispatch_queued()

    def _fail(self, dial: Dial, reason: str) -> None:
        if dial is self._dial:
            self._hang_up()
            self.state = State.TRANSIENT_FAILURE
            self._error = f"failed to connect to all addresses; last error: UNKNOWN: {self._target}: {reason}"
            self.owner.later(max(self._next_try_s - self.owner.simulation.now_s, 0.0), self._connect)
            self._dispatch_queued()

    def _lost(self, dial: Dial, connection: Connection, reason: str) -> None:
        if dial is self._dial:
            self._fail(dial, reason)
        elif connection is self._connection:
            self.state, self._connection = State.IDLE, None

    def _hang_up(self) -> None:
        dial, connection, self._dial, self._connection = self._dial, self._connection, None, None
        if dial is not None:
            dial.cancelled = True
        if connection is not None:
            connection.end.close()

    def _dispatch_queued(self) -> None:
        queued, self._queued = self._queued, []
        for call in queued:
            if call.status is None:
                self.dispatch(call)


class AsyncChannel(Channel):
    """As grpc.aio.Channel, for trio tasks."""

    method_type = staticmethod(partial(partial, AsyncCall))

    def get_state(self) -> State:
        return self.state

    async def close(self, grace: None = None) -> None:
        assert grace is None, "a grace period is not simulated"
        self._shut_down()


class BlockingChannel(Channel):
    """As grpc.Channel. A call that blocks lets simulated time pass, so only the test's own code may make one."""

    method_type = BlockingMethod

    def wait(self, condition: Callable[[], object], what: str) -> None:
        self.owner.simulation.wait(condition, what)

    def on_change(self) -> None:
        """Of any of its calls."""

    def close(self) -> None:
        self._shut_down()


@cache
def _retry_policies(service_config: str) -> dict[str, RetryPolicy]:
    """By the path of a method."""
    policies = {}
    for config in json.loads(service_config).get("methodConfig", ()):
        given = config["retryPolicy"]
        assert math.isclose(given["backoffMultiplier"], 1), "a back-off that grows is not simulated"
        codes = frozenset(grpc.StatusCode[name] for name in given["retryableStatusCodes"])
        policy = RetryPolicy(given["maxAttempts"], float(given["initialBackoff"].removesuffix("s")), codes)
        policies |= {f"/{name['service']}/{name['method']}": policy for name in config["name"]}
    return policies
