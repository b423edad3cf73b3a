"""Sends the daemon's HTTP requests for webhooks, JWT keys and logins, within limits of time and size.

Redirects are never followed. Image pulls have a client of their own, in runtime/registry/.
"""

from __future__ import annotations

import contextlib
import importlib
import logging
import math
import socket
import urllib.request
from collections.abc import AsyncIterator, Mapping
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

import trio

from daemon.node.outgoing import CONNECT_S_MAX, Guard, addresses_of, describe_failure, trust
from spec.webhooks import port_of

if TYPE_CHECKING:
    import httpx

for _name in ("httpx", "httpcore"):  # they log URLs
    logging.getLogger(_name).setLevel(logging.WARNING)

STATUS_S_MAX = 10.0  # the time limit until the status of the response has arrived
_BAD_PROXY = "the URL of the HTTP proxy in the environment of fairwayd cannot be used"


@dataclass(frozen=True, kw_only=True)
class Request:
    """Describes an HTTP request. Header names are in lower case. `ca_pem` replaces the host's trusted CAs.

    `guard` is a function that may refuse addresses; with one, the request goes only to those that it allows. With
    `use_proxy`, it goes through the proxy that the daemon's environment names; if there is a `guard` too, the proxy is
    used only if no direct connection can be made.
    """

    url: str = field(repr=False)
    method: str = "GET"
    headers: Mapping[str, str] = field(default_factory=dict, repr=False)
    body: bytes = field(default=b"", repr=False)
    ca_pem: str = ""
    ca_option: str = "--ca"  # where the user sets `ca_pem`, for messages
    guard: Guard | None = None
    use_proxy: bool = False
    response_bytes_max: int
    response_s_max: float = math.inf  # for reading the body


@dataclass(frozen=True)
class Response:
    """Holds an HTTP response.

    `body` is what arrived within the request's limits; `complete` is whether that is all of it.
    """

    status: int
    body: bytes = field(default=b"", repr=False)
    complete: bool = True
    retry_after: str = ""
    problem: str = ""  # describes a status other than 2xx


class BadUrl(ValueError):
    """The URL cannot be used. The message does not quote it, since it may hold a secret."""


class NoResponse(OSError):
    """The server could not be reached, or did not answer in time. `reason` describes the root cause."""

    def __init__(self, message: str, reason: str) -> None:
        super().__init__(message)
        self.reason = reason


async def send(request: Request) -> Response:
    """Makes one attempt. Raises BadUrl, AddressRefused or NoResponse."""
    # Imported late, since it takes megabytes that most hosts never need.
    await trio.to_thread.run_sync(importlib.import_module, "httpx")
    import httpx

    from runtime.registry.connection_errors import reason

    try:
        target = httpx.URL(request.url)
        target.host.encode("idna")
    except (httpx.InvalidURL, UnicodeError):
        raise BadUrl("the URL cannot be used") from None
    try:
        with trio.fail_after(STATUS_S_MAX) as deadline:
            async with _open_response(request, target) as response:
                deadline.deadline += 2 * request.response_s_max
                return await _read(request, response, target.host)
    except (trio.TooSlowError, httpx.TimeoutException) as error:
        raise NoResponse(f"{target.host} does not answer within {STATUS_S_MAX:.0f} s", "no answer") from error
    except (OSError, httpx.HTTPError) as error:
        raise NoResponse(describe_failure(target.host, error, request.ca_option), reason(error)) from error
    except (httpx.InvalidURL, ValueError, ImportError):  # their text may quote the proxy's password
        raise NoResponse(_BAD_PROXY, _BAD_PROXY) from None


async def _addresses_to_try(request: Request, target: httpx.URL) -> list[str]:
    """Returns the addresses to try in turn.

    An empty address means that httpx connects by the URL's host name, through the proxy if one applies.
    """
    if request.guard is None:
        return [""]
    proxies = urllib.request.getproxies() if request.use_proxy else {}
    has_proxy = bool(proxies.keys() & {target.scheme, "all"}) and not urllib.request.proxy_bypass(target.host)
    try:
        addresses = await addresses_of(target.raw_host.decode(), port_of(request.url), request.guard)
    except socket.gaierror:
        if not has_proxy:
            raise
        return [""]  # behind a proxy, hosts often cannot resolve outside names
    return [*addresses[:2], ""] if has_proxy else addresses  # only two, to leave time for the proxy


@contextlib.asynccontextmanager
async def _open_response(request: Request, target: httpx.URL) -> AsyncIterator[httpx.Response]:
    import httpx

    from runtime.registry.connection_errors import tls_failure
    from runtime.registry.request_body import without_generator

    addresses_to_try = await _addresses_to_try(request, target)
    verify = await trio.to_thread.run_sync(trust, request.ca_pem)
    headers = {"host": target.netloc.decode(), "user-agent": "fairway", "accept-encoding": "identity"}
    headers = {name.title(): value for name, value in {**headers, **request.headers}.items()}
    for address in addresses_to_try:
        is_last = address == addresses_to_try[-1]
        async with httpx.AsyncClient(verify=verify, trust_env=request.use_proxy and not address) as client:
            http_request = client.build_request(
                request.method,
                target.copy_with(host=address) if address else target,
                content=request.body,
                headers=headers,
                timeout=httpx.Timeout(None, connect=None if is_last else CONNECT_S_MAX),
                extensions={"sni_hostname": target.host} if address else {},
            )
            await without_generator(http_request)
            try:
                response = await client.send(http_request, stream=True)
            except (httpx.ConnectError, httpx.ConnectTimeout) as error:
                # After a TLS failure, do not fall back to the proxy: the server would present the same certificate.
                if is_last or (not addresses_to_try[-1] and tls_failure(error)):
                    raise
                continue
            yield response
            await response.aclose()
            return


async def _read(request: Request, response: httpx.Response, host: str) -> Response:
    import httpx

    body = bytearray()
    complete = False
    with trio.move_on_after(request.response_s_max) as read_scope, contextlib.suppress(OSError, httpx.HTTPError):
        async for chunk in response.aiter_raw():
            body += chunk
            if len(body) > request.response_bytes_max:
                read_scope.cancel()  # unlike `break`, this ends all of httpx's nested generators
        complete = len(body) <= request.response_bytes_max
    status = response.status_code
    problem = ""
    if response.is_redirect:
        problem = f"{host} redirects (status {status}), which is not followed; use the URL that it names"
    elif not response.is_success:
        problem = f"{host} answers with status {status}"
    retry_after = response.headers.get("retry-after", "")
    return Response(status, bytes(body[: request.response_bytes_max]), complete, retry_after, problem)
