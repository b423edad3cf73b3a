"""Serves the methods of a gRPC service with trio functions. A `Portal` carries each call from asyncio into trio.

A service class has one method per rpc, named in snake case:

    unary -> unary    async def list_nodes(self, request, caller) -> reply
    unary -> stream   async def logs(self, request, caller, send) -> None
    stream -> unary   async def load_image(self, receive, caller) -> reply
    stream -> stream  async def exec(self, receive, caller, send) -> None

`receive()` returns the next message, or None at the end; `send(message)` waits until gRPC has accepted it. A raised
`Refused` becomes its status; anything else is logged and becomes INTERNAL without details.
"""

from __future__ import annotations

import contextlib
import copy
import logging
import math
import re
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from functools import cache, cached_property
from typing import Any

import grpc
import trio
from google.protobuf.descriptor import MethodDescriptor, ServiceDescriptor
from google.protobuf.message import Message
from google.protobuf.message_factory import GetMessageClass

from daemon.node.effects import track_effects
from daemon.node.errors import NotLeading, Refused
from daemon.node.rpc.access import admitted_caller
from daemon.node.rpc.caller import Caller
from daemon.node.rpc.errors import abort, abort_as
from proto import control_pb2, host_pb2
from proto.process.grpc_trio import Portal, call
from proto.rules.callers import Rule, rule_of

logger = logging.getLogger(__name__)

LOCAL = control_pb2.DESCRIPTOR.services_by_name["Local"]
CONTROL = control_pb2.DESCRIPTOR.services_by_name["Control"]
HOST = host_pb2.DESCRIPTOR.services_by_name["Host"]

# A cancelled write gets this long to finish. While it is in flight, gRPC refuses further messages and the final status,
# so the caller would wait forever.
WRITE_GRACE_S = 1.0
STEP_DOWN_S_MAX = 3.0  # how long a deposed leader may refuse calls before it knows that it no longer leads
STEP_DOWN_POLL_S = 0.05

Context = Any  # grpc.aio.ServicerContext, whose type parameters nothing here depends on
Receive = Callable[[], Awaitable[Any]]
Send = Callable[[Any], Awaitable[None]]

# By whether the requests and the replies are streams.
_HANDLER_FACTORIES: dict[tuple[bool, bool], Callable[..., Any]] = {
    (False, False): grpc.unary_unary_rpc_method_handler,
    (False, True): grpc.unary_stream_rpc_method_handler,
    (True, False): grpc.stream_unary_rpc_method_handler,
    (True, True): grpc.stream_stream_rpc_method_handler,
}


@dataclass(frozen=True)
class Method:
    """Describes one RPC method for the server."""

    descriptor: MethodDescriptor
    path: str  # "/fairway.v1.Control/ListNodes"

    @staticmethod
    @cache
    def of(descriptor: MethodDescriptor) -> Method:
        return Method(descriptor, f"/{descriptor.containing_service.full_name}/{descriptor.name}")

    @property
    def rule(self) -> Rule:
        return rule_of(self.path)

    @cached_property
    def python_name(self) -> str:
        return re.sub(r"(?<!^)(?=[A-Z])", "_", self.descriptor.name).lower()

    @cached_property
    def request_class(self) -> type[Message]:
        return GetMessageClass(self.descriptor.input_type)

    @property
    def reply_class(self) -> type[Message]:
        return GetMessageClass(self.descriptor.output_type)

    @property
    def is_stream(self) -> bool:
        """Returns whether the method streams in either direction."""
        return self.descriptor.client_streaming or self.descriptor.server_streaming

    def is_repeatable(self, request: Any) -> bool:
        """Returns whether the call is safe to retry."""
        is_idempotent = not self.rule.mutates or bool(getattr(request, "request_id", ""))
        return is_idempotent and not self.is_stream


# Handles one RPC instead of the service class, to forward it to the leader. Returns False to run it locally.
Redirect = Callable[[Method, Caller, Context, Receive, Send, Any], Awaitable[bool]]


def service_handler(
    service: ServiceDescriptor,
    implementation: object,
    portal: Portal,
    redirect: Redirect | None = None,
) -> grpc.GenericRpcHandler:
    """Returns a handler for all methods of `service`. The server must have a `Gate` (access.py).

    Raises AttributeError if a method is not implemented.
    """
    handlers: dict[str, grpc.RpcMethodHandler[Any, Any]] = {}
    for descriptor in service.methods:
        method = Method.of(descriptor)
        function = getattr(implementation, method.python_name)
        handlers[descriptor.name] = _handler(method, function, portal, redirect)
    return grpc.method_handlers_generic_handler(service.full_name, handlers)


def methods_of(service: ServiceDescriptor, handlers: Sequence[object]) -> dict[str, Callable[..., Any]]:
    """Returns the methods of `service` by Python name. Raises ValueError unless each has exactly one handler."""
    methods = {}
    for descriptor in service.methods:
        name = Method.of(descriptor).python_name
        matches = [getattr(handler, name) for handler in handlers if hasattr(handler, name)]
        if len(matches) != 1:
            raise ValueError(f"{descriptor.full_name} has {len(matches)} handlers")
        methods[name] = matches[0]
    return methods


def _handler(
    method: Method, function: Callable[..., Any], portal: Portal, redirect: Redirect | None
) -> grpc.RpcMethodHandler[Any, Any]:
    streams_in = method.descriptor.client_streaming
    streams_out = method.descriptor.server_streaming

    async def run(caller: Caller, request: Any, context: Context) -> Any:
        with caller.open_calls.track_call() if caller.open_calls is not None else contextlib.nullcontext():
            return await _run(method, function, caller, redirect, request, context)

    async def serve(request: Any, context: Context) -> Any:
        try:
            return await portal.enter(run, admitted_caller(), request, context)
        except (grpc.aio.AbortError, grpc.aio.UsageError):
            raise
        except Exception as error:
            reported_error = _reportable_error(error)
            if isinstance(reported_error, Refused):
                await abort(context, reported_error)
            if isinstance(reported_error, grpc.aio.AioRpcError):  # another host's answer to a forwarded call
                await abort_as(context, reported_error)
            logger.exception("%s failed", method.path)
            await context.abort(grpc.StatusCode.INTERNAL, f"{method.path} failed; fairwayd's log on this host says why")

    handler: grpc.RpcMethodHandler[Any, Any] = _HANDLER_FACTORIES[streams_in, streams_out](
        serve, request_deserializer=method.request_class.FromString, response_serializer=_serialise
    )
    return handler


def _reportable_error(error: Exception) -> Exception:
    """Returns the error to report: the first refusal or RPC error in an exception group, else `error` itself."""
    if isinstance(error, ExceptionGroup):
        leaves = [_reportable_error(exception) for exception in error.exceptions]
        return next((leaf for leaf in leaves if isinstance(leaf, (Refused, grpc.aio.AioRpcError))), error)
    return error


def _serialise(message: Message | bytes) -> bytes:
    return message if isinstance(message, bytes) else message.SerializeToString()


async def _run(
    method: Method,
    function: Callable[..., Any],
    caller: Caller,
    redirect: Redirect | None,
    request: Any,
    context: Context,
) -> Any:
    streams_in = method.descriptor.client_streaming
    streams_out = method.descriptor.server_streaming
    replies: list[Any] = []

    async def receive() -> Any:
        message = await call(context.read())
        return None if message is grpc.aio.EOF else message

    async def send(message: Any) -> None:
        if streams_out:
            await call(context.write(message), WRITE_GRACE_S)
        else:
            replies.append(message)

    arguments: list[Any] = [receive if streams_in else request, caller]
    if streams_out:
        arguments.append(send)
    if redirect is None:
        return await function(*arguments)
    retry_deadline_s = math.inf
    is_repeatable = method.is_repeatable(request)
    while True:  # retries, because a leader that was stalled may learn only during this call that another one leads
        with track_effects() as effects:
            try:
                if await redirect(method, caller, context, receive, send, None if streams_in else request):
                    return replies[0] if replies else None
                if method.is_stream:
                    effects.happened = True  # its messages cannot be read or sent a second time
                else:
                    arguments[0] = copy.deepcopy(request)  # the method may change it
                return await function(*arguments)
            except NotLeading:
                retry_deadline_s = min(retry_deadline_s, trio.current_time() + STEP_DOWN_S_MAX)
                if trio.current_time() >= retry_deadline_s or (effects.happened and not is_repeatable):
                    raise
        await trio.sleep(STEP_DOWN_POLL_S)
