"""The ASGI application, and hypercorn around it."""

from __future__ import annotations

import contextlib
import logging
import socket
from collections.abc import Awaitable, Callable
from typing import Any, cast

import hypercorn.trio
import trio
from hypercorn.config import Config

from web import connect, methods, pages, websocket
from web.failure import Failure, denied, invalid
from web.files import CSS, Files
from web.request import SHELL_HEADERS, Disconnected, Event, Request
from web.site import Site

EXPIRY_INTERVAL_S = 30.0
KEEP_ALIVE_S = 75.0
PING_INTERVAL_S = 25.0  # of WebSockets; proxies and balancers drop silent connections after a minute
HEADER_BYTES_MAX = 128 << 10  # the cookies of all programs on localhost come along
BACKLOG_CONNECTIONS = 512


class Gateway:
    def __init__(self, site: Site, files: Files) -> None:
        self._site, self._files = site, files

    async def __call__(
        self, scope: Event, receive: Callable[[], Awaitable[Event]], send: Callable[[Event], Awaitable[None]]
    ) -> None:
        if scope["type"] == "lifespan":
            for _ in ("startup", "shutdown"):
                await send({"type": f"{(await receive())['type']}.complete"})
            return
        request = Request(scope, receive, send)
        with contextlib.suppress(Disconnected):
            try:
                self._check_origin(request)
                await (self._call(request) if request.path.startswith(methods.PREFIX) else self._page(request))
            except Failure as failure:
                await (send({"type": "websocket.close"}) if request.is_websocket else request.refuse(failure))

    def _check_origin(self, request: Request) -> None:
        """Other sites may link to the page, and nothing else. To a browser another port or subdomain is the same site,
        so the cookie's SameSite is not enough."""
        own, origin = self._site.origin(request.header("host").lower()), request.header("origin").lower()
        foreign = origin not in ("", own) or request.header("sec-fetch-site") not in ("", "none", "same-origin")
        is_link = request.method == "GET" and request.header("sec-fetch-mode") == "navigate"
        if foreign and not is_link:
            raise denied("requests from other sites are not allowed")

    async def _call(self, request: Request) -> None:
        method = methods.method_at(request.path)
        serve = websocket.serve_websocket if request.is_websocket else connect.serve_call
        try:
            await serve(request, method, (await self._site.session_of(request)).upstream)
        except Failure as failure:
            if request.is_websocket:
                await websocket.refuse_websocket(request, failure)
            else:
                await connect.refuse_call(request, method, failure)

    async def _page(self, request: Request) -> None:
        path = request.path
        if path.startswith("/auth/") and path != pages.STYLE_PATH and not request.is_websocket:
            await self._site.serve(request)
        elif request.is_websocket or request.method not in ("GET", "HEAD"):
            raise invalid(f"the API is at {methods.PREFIX}Control/METHOD", status=405)
        elif path == pages.STYLE_PATH:
            await request.respond(200, {"content-type": CSS, "cache-control": "max-age=300"}, pages.STYLE)
        elif path == "/favicon.ico":
            await request.respond(204, {})
        elif path.startswith("/static/"):
            await self._files.serve(request, path.removeprefix("/static/"))
        elif path.split("/")[1:2] == ["shell"]:
            await self._files.serve(request, "shell.html", SHELL_HEADERS)
        else:
            await self._files.serve(request, "index.html")


async def serve(site: Site, files: Files, listener: socket.socket) -> None:
    """Until cancelled. Takes the socket over."""
    config = Config()
    config.bind = [f"fd://{listener.detach()}"]
    config.backlog = BACKLOG_CONNECTIONS
    config.errorlog = logging.getLogger(__name__)
    config.include_server_header = False
    config.keep_alive_timeout = KEEP_ALIVE_S
    config.h11_max_incomplete_size = HEADER_BYTES_MAX
    config.websocket_max_message_size = websocket.MESSAGE_BYTES_MAX
    config.websocket_ping_interval = PING_INTERVAL_S
    try:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(hypercorn.trio.serve, cast("Any", Gateway(site, files)), config)
            while True:
                await trio.sleep(EXPIRY_INTERVAL_S)
                site.expire()
    finally:
        site.close()
