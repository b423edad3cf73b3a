"""Bounded HTTP requests to identity providers."""

from __future__ import annotations

import functools
import importlib
import ssl
from collections.abc import Mapping
from dataclasses import dataclass, field

import trio

REQUEST_S_MAX = 5.0
BODY_BYTES_MAX = 512 << 10


@dataclass(frozen=True)
class Request:
    """A POST if it has a form. `ca_pem` is trusted instead of the host's CAs."""

    url: str
    ca_pem: str = ""
    form: Mapping[str, str] | None = field(default=None, repr=False)
    authorization: str = field(default="", repr=False)


class Web:
    """Follows no redirects, and uses the proxy that the daemon's environment names."""

    async def send(self, request: Request) -> tuple[int, bytes]:
        """Status and body. Raises OSError."""
        trust = await trio.to_thread.run_sync(_trust, request.ca_pem)
        import httpx

        from runtime.registry.connection_errors import reason

        headers = {"Accept": "application/json", "Accept-Encoding": "identity", "User-Agent": "fairway"}
        if request.authorization:
            headers["Authorization"] = request.authorization
        method, body = "GET" if request.form is None else "POST", bytearray()
        try:
            with trio.move_on_after(REQUEST_S_MAX) as scope:
                async with (
                    httpx.AsyncClient(verify=trust, timeout=None) as client,  # noqa: S113
                    client.stream(method, request.url, data=request.form, headers=headers) as response,
                ):
                    async for chunk in response.aiter_raw():
                        body += chunk
                        if len(body) > BODY_BYTES_MAX:
                            scope.cancel()  # unlike a break, it closes httpx's nested generators
        except (httpx.HTTPError, httpx.InvalidURL, ValueError, ImportError) as error:  # the last two: a bad proxy URL
            raise OSError(reason(error)) from error
        if len(body) > BODY_BYTES_MAX:
            raise OSError(f"the answer is larger than {BODY_BYTES_MAX >> 10} KiB")
        if scope.cancelled_caught:
            raise OSError(f"no answer within {REQUEST_S_MAX:.0f} s")
        return response.status_code, bytes(body)


@functools.lru_cache(maxsize=8)
def _trust(ca_pem: str) -> ssl.SSLContext:
    """Blocking, and so is the first import of httpx."""
    importlib.import_module("httpx")
    if ca_pem:
        return ssl.create_default_context(cadata=ca_pem)
    context = ssl.create_default_context()
    context.load_verify_locations(importlib.import_module("certifi").where())
    return context
