"""Provides httpx hooks that protect this host from an untrusted registry.

They apply to every request, including token requests and redirects.
"""

from __future__ import annotations

import socket
from collections.abc import AsyncIterator, Awaitable, Callable
from functools import partial
from typing import Any

import httpx
import trio

from runtime.errors import AccessDenied
from runtime.registry.address import MayConnect
from runtime.registry.request_body import without_generator

BODY_BYTES_MAX = "fairway.body_bytes_max"  # request extension that limits a response which httpx reads in full


def hooks(may_connect: MayConnect | None) -> dict[str, list[Callable[[Any], Awaitable[None]]]]:
    """Returns the event hooks. `may_connect` vets each address, and is None for a registry that an admin chose."""
    if may_connect is None:
        return {"request": [without_generator], "response": [_limit_body]}
    return {
        "request": [without_generator, partial(_check_target, may_connect)],
        "response": [_limit_body, _keep_compressed],
    }


async def _check_target(may_connect: MayConnect, request: httpx.Request) -> None:
    host = request.url.raw_host.decode()
    port = request.url.port or (443 if request.url.scheme == "https" else 80)
    refusal = AccessDenied(
        f"{request.url.netloc.decode()} is a loopback, link-local or cluster address; if it is a registry, an admin "
        f"allows it with `fairway registry set {request.url.netloc.decode()} --allow-internal`"
    )
    if not all(may_connect(host, port, address) for address in await resolve(host, port)):
        raise refusal
    direct = False

    async def check_peer(event: str, details: dict[str, Any]) -> None:
        """Checks the connected address, because httpx resolves the name again and may get another result."""
        nonlocal direct
        if event == "connection.connect_tcp.started":
            direct = (details["host"], details["port"]) == (host, port)  # and not to a proxy
        elif event == "connection.connect_tcp.complete" and direct:
            stream = details["return_value"]
            if not may_connect(host, port, stream.get_extra_info("server_addr")[0]):
                await stream.aclose()
                raise refusal

    request.headers["Accept-Encoding"] = "identity"
    request.extensions = {**request.extensions, "trace": check_peer}


async def resolve(host: str, port: int) -> list[str]:
    """Returns the host's addresses, or [] if it does not resolve here. A proxy may still know it."""
    try:
        return [str(info[4][0]) for info in await trio.socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)]
    except (OSError, UnicodeError, OverflowError):
        return []


async def _keep_compressed(response: httpx.Response) -> None:
    """Disables decompression, which was not requested and could use unlimited memory in httpx."""
    response.headers.pop("Content-Encoding", None)


async def _limit_body(response: httpx.Response) -> None:
    if bytes_max := response.request.extensions.get(BODY_BYTES_MAX):
        assert isinstance(response.stream, httpx.AsyncByteStream)
        response.stream = _LimitedStream(response.stream, bytes_max)


class _LimitedStream(httpx.AsyncByteStream):
    """Limits a response body. It still yields the chunk that exceeds the limit, so the reader sees the excess."""

    def __init__(self, stream: httpx.AsyncByteStream, bytes_max: int) -> None:
        self._stream = stream
        self._remaining_bytes = bytes_max
        self._chunks = aiter(stream)

    def __aiter__(self) -> AsyncIterator[bytes]:
        return self

    async def __anext__(self) -> bytes:
        if self._remaining_bytes < 0:
            raise StopAsyncIteration
        data = await anext(self._chunks)
        self._remaining_bytes -= len(data)
        return data

    async def aclose(self) -> None:
        await self._stream.aclose()
