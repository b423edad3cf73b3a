"""Sends a size-limited GET over an existing connection, using h11 (RFC 9110 and 9112)."""

from __future__ import annotations

import ssl
from collections.abc import Sequence

import h11
import trio

from runtime.errors import RuntimeFailure

HEAD_BYTES_MAX = 32 << 10
_READ_BYTES = 16 << 10


class HttpFailure(RuntimeFailure):
    """Raised when the exchange is not valid HTTP or the response is too large."""


async def get(
    stream: trio.abc.Stream, host: str, path: str, headers: Sequence[tuple[str, str]] = (), body_bytes_max: int = 0
) -> tuple[int, bytes]:
    """Returns the status and body, skipping the body if `body_bytes_max` is 0.

    `headers` override the defaults. Redirects are not followed, and the connection cannot be reused. Raises
    HttpFailure, or trio.BrokenResourceError if the connection breaks.
    """
    overridden = {name.lower() for name, _ in headers}
    defaults = [("Host", host), ("User-Agent", "fairway"), ("Accept", "*/*"), ("Connection", "close")]
    connection = h11.Connection(h11.CLIENT, max_incomplete_event_size=HEAD_BYTES_MAX)
    try:
        request = h11.Request(
            method="GET",
            target=path,
            headers=[*headers, *(header for header in defaults if header[0].lower() not in overridden)],
        )
        await stream.send_all(connection.send(request) + connection.send(h11.EndOfMessage()))
        return await _read_response(stream, connection, body_bytes_max)
    except h11.RemoteProtocolError as error:
        raise HttpFailure(f"the answer is not HTTP: {error}") from error
    except h11.LocalProtocolError as error:
        raise HttpFailure(f"no such request can be made: {error}") from error


async def _read_response(stream: trio.abc.Stream, connection: h11.Connection, body_bytes_max: int) -> tuple[int, bytes]:
    status = 0
    body = b""
    while True:
        event = connection.next_event()
        if event is h11.NEED_DATA:
            data = bytes(await stream.receive_some(_READ_BYTES))
            if not data and not status:
                raise HttpFailure("the connection was closed without an answer")
            connection.receive_data(data)
        elif isinstance(event, h11.Response):
            status = event.status_code
            if not body_bytes_max:
                return status, b""
        elif isinstance(event, h11.Data):
            body += event.data
            if len(body) > body_bytes_max:
                raise HttpFailure(f"the answer is longer than {body_bytes_max} bytes")
        elif isinstance(event, h11.EndOfMessage):
            return status, body


def wrap_tls(stream: trio.abc.Stream, protocols: Sequence[str] = ()) -> trio.SSLStream[trio.abc.Stream]:
    """Wraps the stream in TLS without verifying the certificate, since a probe tests health and not identity."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    if protocols:
        context.set_alpn_protocols(list(protocols))
    return trio.SSLStream(stream, context, https_compatible=True)
