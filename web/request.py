"""Wraps an ASGI request and its response, and adds the security headers to every response."""

from __future__ import annotations

import json
import zlib
from collections.abc import Awaitable, Callable, Mapping
from typing import Any
from urllib.parse import parse_qsl

import trio
from grpc import StatusCode

from web.failure import Failure, exhausted, invalid

Event = dict[str, Any]
Headers = Mapping[str, str]

BODY_S_MAX = 60.0
COMPRESSED_BYTES_MIN = 1024
JSON = "application/json"
_GZIP = 16 + zlib.MAX_WBITS


def _content_security_policy(style: str, ancestors: str) -> str:
    return (
        f"default-src 'none'; script-src 'self'; style-src {style}; img-src 'self'; font-src 'self'; "
        f"connect-src 'self'; base-uri 'none'; form-action 'self'; frame-ancestors {ancestors}; "
        "require-trusted-types-for 'script'; trusted-types 'none'"
    )


# For the page with a task's terminal, where xterm.js writes inline styles.
SHELL_HEADERS = {"content-security-policy": _content_security_policy("'self' 'unsafe-inline'", "'self'")}
_DEFAULT_HEADERS = {
    "content-security-policy": _content_security_policy("'self'", "'none'"),
    "cross-origin-opener-policy": "same-origin",
    "cross-origin-resource-policy": "same-origin",
    "referrer-policy": "same-origin",  # with no-referrer, forms would send "Origin: null"
    "x-content-type-options": "nosniff",
    "cache-control": "no-store",
}


class Disconnected(Exception):
    """Reports that the client has disconnected."""


class Request:
    def __init__(
        self, scope: Event, receive: Callable[[], Awaitable[Event]], send: Callable[[Event], Awaitable[None]]
    ) -> None:
        self.scope = scope
        self.receive = receive
        self.send = send
        self.is_websocket: bool = scope["type"] == "websocket"
        self.method: str = scope.get("method", "GET")
        self.path: str = scope["path"]
        self.query = dict(parse_qsl(scope["query_string"].decode("latin-1")))
        self.subprotocols: list[str] = scope.get("subprotocols") or []
        self.has_begun = False  # whether the response has started

    def header(self, name: str) -> str:
        values = (value.decode("latin-1") for key, value in self.scope["headers"] if key == name.encode())
        return ("; " if name == "cookie" else ", ").join(values)

    def cookie(self, name: str) -> str:
        """Returns a cookie's value, or "".

        http.cookies would drop all cookies if another program on the same host name had set a malformed one.
        """
        pairs = (pair.strip().partition("=") for pair in self.header("cookie").split(";"))
        return next((value for key, _, value in pairs if key == name), "")

    @property
    def content_type(self) -> str:
        return self.header("content-type").partition(";")[0].strip().lower()

    def accepts_gzip(self, header: str = "accept-encoding") -> bool:
        offers = (offer.replace(" ", "").lower().partition(";q=") for offer in self.header(header).split(","))
        return any(name == "gzip" and (not weight or weight.strip("0.")) for name, _, weight in offers)

    async def body(self, bytes_max: int) -> bytes:
        """Reads the whole body. Raises Failure or Disconnected."""
        received = bytearray()
        with trio.move_on_after(BODY_S_MAX):
            while (event := await self.receive())["type"] == "http.request":
                received += event["body"]
                if len(received) > bytes_max:
                    raise too_large(bytes_max)
                if not event["more_body"]:
                    return bytes(received)
            raise Disconnected
        raise Failure(StatusCode.DEADLINE_EXCEEDED, "the request did not arrive in time", status=408)

    async def begin(self, status: int, headers: Headers) -> None:
        self.has_begun = True
        header_list = [(name.encode(), value.encode()) for name, value in {**_DEFAULT_HEADERS, **headers}.items()]
        await self.send({"type": "http.response.start", "status": status, "headers": header_list})

    async def write(self, data: bytes, *, last: bool = False) -> None:
        await (self.end if last else self.send)({"type": "http.response.body", "body": data, "more_body": not last})

    async def end(self, last_event: Event) -> None:
        """Sends the last event while discarding the client's input.

        Otherwise hypercorn would block on its full receive queue if the request was refused without being read.
        """

        async def discard() -> None:
            while True:
                await self.receive()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(discard)
            await self.send(last_event)
            nursery.cancel_scope.cancel()

    async def respond(self, status: int, headers: Headers, body: bytes = b"") -> None:
        await self.begin(status, headers if status in (204, 304) else {**headers, "content-length": str(len(body))})
        await self.write(body, last=True)

    async def respond_json(self, value: object, status: int = 200, headers: Headers | None = None) -> None:
        await self.respond(status, {"content-type": JSON, **(headers or {})}, json.dumps(value).encode() + b"\n")

    async def refuse(self, failure: Failure) -> None:
        challenge = {"www-authenticate": "Bearer"} if failure.status == 401 else {}
        await self.respond_json(failure.as_json(), failure.status, failure.metadata | challenge)


def too_large(bytes_max: int) -> Failure:
    return exhausted(f"the request is larger than {bytes_max >> 10} KiB")


def compressed(data: bytes, level: int = 1) -> bytes:
    return zlib.compress(data, level, _GZIP)


def compressor() -> zlib._Compress:
    return zlib.compressobj(1, wbits=_GZIP)


def decompressed(data: bytes, encoding: str, bytes_max: int) -> bytes:
    """Decompresses a request body of at most `bytes_max`. Raises Failure."""
    if encoding.lower() in ("", "identity") or not data:
        return data
    if encoding.lower() != "gzip":
        raise Failure(StatusCode.UNIMPLEMENTED, "the only compression is gzip")
    reader = zlib.decompressobj(_GZIP)
    try:
        plain = reader.decompress(data, bytes_max + 1)
    except zlib.error:
        raise invalid("the request is not valid gzip") from None
    if len(plain) > bytes_max:
        raise too_large(bytes_max)
    if not reader.eof or reader.unused_data:
        raise invalid("the request is not one whole gzip stream")
    return plain
