"""Serves calls by the Connect protocol (https://connectrpc.com/docs/protocol/), and streams as JSON lines for curl.

An `Upstream` is the signed-in user's connection to the cluster's gRPC API, to which the calls are forwarded.
"""

from __future__ import annotations

import json
import re
import struct
import zlib

import trio
from grpc import StatusCode

from web.failure import Failure, invalid
from web.methods import REQUEST_BYTES_MAX, Method
from web.request import COMPRESSED_BYTES_MIN, JSON, Request, compressed, compressor, decompressed
from web.upstream import Call, Upstream, in_thread

UNARY_S_DEFAULT = 600.0  # a long timeout, because the call behind `fairway stop` returns only when the task has ended
ON_LOOP_BYTES_MAX = 16 << 10  # larger messages are converted in a thread
_PROTO = "application/proto"
_STREAM_PROTO = "application/connect+proto"
_STREAM_JSON = "application/connect+json"
_LINES = "application/x-ndjson"
_UNBUFFERED = {"x-accel-buffering": "no"}  # stops an nginx reverse proxy from buffering the stream
_ENVELOPE = struct.Struct(">BI")
# Flags in a message's envelope.
_COMPRESSED = 1
_END = 2


def end_of_stream(failure: Failure | None) -> str:
    """Returns the JSON message that ends a stream, with the error if there is one."""
    if failure is None:
        return "{}"
    metadata = {name: [value] for name, value in failure.metadata.items()}
    return json.dumps({"error": failure.as_json(), "metadata": metadata})


async def serve_call(request: Request, method: Method, upstream: Upstream) -> None:
    """Serves one call, and sends any failure to the client. Raises Failure if the request is not a valid call."""
    if method.descriptor.client_streaming:
        raise Failure(StatusCode.UNIMPLEMENTED, "this method takes a stream; call it through a WebSocket")
    if request.method != "POST":
        raise invalid("call methods with POST", status=405)
    is_streaming = method.descriptor.server_streaming
    reply_classes = (
        {JSON: _JsonLines, _STREAM_JSON: _Stream, _STREAM_PROTO: _Stream}
        if is_streaming
        else {JSON: _Reply, _PROTO: _Reply}
    )
    if request.content_type not in reply_classes:
        raise invalid(f"set Content-Type to {' or '.join(reply_classes)}", status=415)
    reply = reply_classes[request.content_type](request, method)
    body = await request.body(REQUEST_BYTES_MAX)

    async def cancel_on_disconnect() -> None:
        await request.receive()
        nursery.cancel_scope.cancel()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(cancel_on_disconnect)
        try:
            timeout_s = _timeout_s(request) or (None if is_streaming else UNARY_S_DEFAULT)
            message = reply.unpack(body) if len(body) < ON_LOOP_BYTES_MAX else await in_thread(reply.unpack, body)
            await reply.begin()
            await upstream.call(Call(method, request.header("fairway-tenant"), timeout_s), message, reply.add)
        except Failure as failure:
            await reply.fail(failure)
        else:
            await reply.end()
        nursery.cancel_scope.cancel()


async def refuse_call(request: Request, method: Method, failure: Failure) -> None:
    """Sends a failure in the format that the client expects."""
    in_stream = request.content_type in (_STREAM_JSON, _STREAM_PROTO) and failure.status not in (405, 415)
    await (_Stream if in_stream else _Reply)(request, method).fail(failure)


def _timeout_s(request: Request) -> float:
    text = request.header("connect-timeout-ms")
    if text and not re.fullmatch(r"[0-9]{1,10}", text):
        raise invalid("Connect-Timeout-Ms must be a number of at most 10 digits")
    return max(int(text), 1) / 1000 if text else 0


class _Reply:
    """Writes the reply of a unary call."""

    def __init__(self, request: Request, method: Method) -> None:
        self._request = request
        self._method = method
        self._is_json = request.content_type.endswith("json")
        self._message = b""

    def unpack(self, body: bytes) -> bytes:
        return self._decoded(body, self._request.header("content-encoding"))

    async def begin(self) -> None:
        pass

    async def add(self, message: bytes) -> None:
        self._message = message

    async def end(self) -> None:
        data, is_compressed = await self._encoded(self._message, self._request.accepts_gzip())
        headers = {
            "content-type": self._request.content_type,
            **({"content-encoding": "gzip"} if is_compressed else {}),
        }
        await self._request.respond(200, headers, data)

    async def fail(self, failure: Failure) -> None:
        await self._request.refuse(failure)

    def _decoded(self, data: bytes, encoding: str) -> bytes:
        data = decompressed(data, encoding, REQUEST_BYTES_MAX)
        return self._method.request_from_json(data) if self._is_json else data

    async def _encoded(self, message: bytes, may_compress: bool) -> tuple[bytes, bool]:
        def encode() -> tuple[bytes, bool]:
            data = self._method.reply_as_json(message) + b"\n" if self._is_json else message
            return (compressed(data), True) if may_compress and len(data) >= COMPRESSED_BYTES_MIN else (data, False)

        return encode() if len(message) < ON_LOOP_BYTES_MAX else await in_thread(encode)


class _JsonLines(_Reply):
    """Writes a stream as JSON lines. The status is sent with the first message, so a refusal is an HTTP error."""

    async def add(self, message: bytes) -> None:
        await self._write((await self._encoded(message, False))[0])

    async def end(self) -> None:
        await self._write(b"", last=True)

    async def fail(self, failure: Failure) -> None:
        if self._request.has_begun:
            await self._write(end_of_stream(failure).encode() + b"\n", last=True)
        else:
            await super().fail(failure)

    async def _write(self, data: bytes, *, last: bool = False) -> None:
        if not self._request.has_begun:
            await self._request.begin(200, {"content-type": _LINES, **_UNBUFFERED})
        await self._request.write(data, last=last)


class _Stream(_Reply):
    """Writes a stream as Connect envelopes."""

    _body_compressor: zlib._Compress | None = None

    def unpack(self, body: bytes) -> bytes:
        flags, size_bytes = _ENVELOPE.unpack_from(body) if len(body) >= _ENVELOPE.size else (0, -1)
        if flags & ~_COMPRESSED or size_bytes != len(body) - _ENVELOPE.size:
            raise invalid("the request must be one message in an envelope")
        encoding = self._request.header("connect-content-encoding") if flags else ""
        return self._decoded(body[_ENVELOPE.size :], encoding)

    async def begin(self) -> None:
        headers = {"content-type": self._request.content_type, **_UNBUFFERED}
        if self._compresses:
            headers["connect-content-encoding"] = "gzip"
        elif self._request.accepts_gzip():  # browsers decompress only the body as a whole
            headers["content-encoding"] = "gzip"
            self._body_compressor = compressor()
        await self._request.begin(200, headers)

    async def add(self, message: bytes) -> None:
        data, is_compressed = await self._encoded(message, self._compresses)
        await self._write(_COMPRESSED if is_compressed else 0, data)

    async def end(self, failure: Failure | None = None) -> None:
        if not self._request.has_begun:
            await self.begin()
        await self._write(_END, end_of_stream(failure).encode())

    async def fail(self, failure: Failure) -> None:
        await self.end(failure)

    async def _write(self, flags: int, data: bytes) -> None:
        data = _ENVELOPE.pack(flags, len(data)) + data
        if self._body_compressor is not None:
            data = self._body_compressor.compress(data) + self._body_compressor.flush(
                zlib.Z_FINISH if flags == _END else zlib.Z_FULL_FLUSH
            )
        await self._request.write(data, last=flags == _END)

    @property
    def _compresses(self) -> bool:
        return self._request.accepts_gzip("connect-accept-encoding")
