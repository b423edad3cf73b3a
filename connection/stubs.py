"""Provides gRPC stubs that prepare a method when it is used. A generated stub prepares every method of its service."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any, cast

import grpc
from google.protobuf.message_factory import GetMessageClass

from proto import control_pb2

if TYPE_CHECKING:
    from proto.control_pb2_grpc import ControlStub, LocalStub

Metadata = tuple[tuple[str, str], ...]


class _Stub:
    def __init__(self, channel: grpc.Channel, service: str, metadata: Metadata = ()) -> None:
        self._channel = channel
        self._service = control_pb2.DESCRIPTOR.services_by_name[service]
        self._metadata = metadata

    def __getattr__(self, name: str) -> Callable[..., Any]:
        if (method := self._service.methods_by_name.get(name)) is None:
            raise AttributeError(name)
        shape = ("stream" if streams else "unary" for streams in (method.client_streaming, method.server_streaming))
        call: Callable[..., Any] = getattr(self._channel, "_".join(shape))(
            f"/{self._service.full_name}/{name}",
            request_serializer=GetMessageClass(method.input_type).SerializeToString,
            response_deserializer=GetMessageClass(method.output_type).FromString,
        )
        return partial(call, metadata=self._metadata) if self._metadata else call


def control_stub(channel: grpc.Channel, metadata: Metadata = ()) -> ControlStub:
    """Returns a stub of the cluster's API that sends `metadata` with every call."""
    return cast("ControlStub", _Stub(channel, "Control", metadata))


def local_stub(channel: grpc.Channel) -> LocalStub:
    return cast("LocalStub", _Stub(channel, "Local"))
