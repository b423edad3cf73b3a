"""Defines the web UI's ASGI application, and runs it with hypercorn. A `Site` authenticates its requests."""

from __future__ import annotations

import contextlib
import logging
import socket
import ssl
from collections.abc import Awaitable, Callable
from typing import Any, cast

import h11
import trio
from hypercorn.app_wrappers import ASGIWrapper
from hypercorn.config import Config
from hypercorn.protocol.h11 import H11Protocol
from hypercorn.trio.tcp_server import TCPServer
from hypercorn.trio.worker_context import WorkerContext
from hypercorn.typing import ConnectionState

from web import connect, methods, pages, websocket
from web.failure import Failure, denied, invalid
from web.files import CSS, Files
from web.request import SHELL_HEADERS, Disconnected, Event, Request
from web.site import Site

logger = logging.getLogger(__name__)

EXPIRY_INTERVAL_S = 30.0
KEEP_ALIVE_S = 330.0  # longer than the proxies keep a connection
PING_INTERVAL_S = 25.0  # for WebSockets; proxies and balancers drop idle connections after a minute
HEADER_BYTES_MAX = 128 << 10  # browsers also send the cookies of all other programs on localhost
CONNECTIONS_MAX = 4096
BACKLOG_CONNECTIONS = 512


class Gateway:
    """Routes each ASGI request to an API call, a sign-in page or a static file."""

    def __init__(self, site: Site, files: Files) -> None:
        self._site = site
        self._files = files

    async def __call__(
        self, scope: Event, receive: Callable[[], Awaitable[Event]], send: Callable[[Event], Awaitable[None]]
    ) -> None:
        request = Request(scope, receive, send)
        with contextlib.suppress(Disconnected, h11.LocalProtocolError):  # hypercorn has already refused the request
            try:
                self._check_origin(request)
                await (self._call(request) if request.path.startswith(methods.PREFIX) else self._page(request))
            except Failure as failure:
                await (request.end({"type": "websocket.close"}) if request.is_websocket else request.refuse(failure))

    def _check_origin(self, request: Request) -> None:
        """Refuses cross-origin requests other than links to the page.

        The cookie's SameSite is not enough, because browsers treat another port or subdomain as the same site.
        """
        own_origin = self._site.origin(request.header("host").lower())
        origin = request.header("origin").lower()
        # Unlike a comparison of origins, this header is right even if a reverse proxy has dropped the port from Host.
        fetch_site = request.header("sec-fetch-site")
        is_cross_origin = fetch_site not in ("none", "same-origin") if fetch_site else origin not in ("", own_origin)
        is_link = request.method == "GET" and request.header("sec-fetch-mode") == "navigate"
        if is_cross_origin and not is_link:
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


async def _stay_with_http1(*_: object) -> None:
    """Ignores an upgrade to HTTP/2. hypercorn cannot disable these, and a malformed one hangs its connection."""


class _Connection(TCPServer):
    """Ends when the client has closed its side. hypercorn would keep the socket for the rest of KEEP_ALIVE_S."""

    async def _read_data(self) -> None:
        await super()._read_data()
        await self.context.terminated.set()


async def serve(site: Site, files: Files, listener: socket.socket, tls: ssl.SSLContext | None = None) -> None:
    """Serves until it is cancelled. Takes ownership of the socket."""
    H11Protocol._check_protocol = _stay_with_http1  # type: ignore[assignment,method-assign]
    config = Config()
    config.errorlog = logger
    config.include_server_header = False
    config.keep_alive_timeout = KEEP_ALIVE_S
    config.h11_max_incomplete_size = HEADER_BYTES_MAX
    config.websocket_max_message_size = websocket.MESSAGE_BYTES_MAX
    config.websocket_ping_interval = PING_INTERVAL_S
    app = ASGIWrapper(cast("Any", Gateway(site, files)))
    connections = trio.CapacityLimiter(CONNECTIONS_MAX)

    async def handle_connection(tcp_stream: trio.SocketStream) -> None:
        """Serves one connection. hypercorn's own accept loop has no limit, and exits on any connection's error."""
        if not connections.available_tokens:
            return
        stream: Any = trio.SSLStream(tcp_stream, tls, server_side=True, https_compatible=True) if tls else tcp_stream
        try:
            async with connections:
                await _Connection(app, config, WorkerContext(None), ConnectionState({}), stream).run()
        except* Exception:
            logger.debug("a connection has failed", exc_info=True)

    listener.listen(BACKLOG_CONNECTIONS)
    trio_listener = trio.SocketListener(trio.socket.socket(fileno=listener.detach()))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(trio.serve_listeners, handle_connection, [trio_listener])
        try:
            while True:
                await trio.sleep(EXPIRY_INTERVAL_S)
                site.expire()
        finally:
            site.close()
