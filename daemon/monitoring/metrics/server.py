"""Serves the metrics port: HTTP/1.1 over TLS, GET and HEAD only."""

from __future__ import annotations

import contextlib
import logging
import ssl
import zlib
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from http import HTTPStatus

import h11
import trio

from daemon.node.errors import Kind, Refused
from daemon.node.identity.identity import Identity
from daemon.node.identity.tls import NodeTls
from daemon.node.join_port.limits import Connection, Connections, JoinPortLimits
from daemon.node.metrics import Visible
from proto.process import ticker
from proto.process.sockets import Sockets

logger = logging.getLogger(__name__)

CONNECTIONS_MAX = 128
CONNECTIONS_PER_ADDRESS_MAX = 64  # a Prometheus server keeps three connections for each tenant that it scrapes
ANSWERS_AT_ONCE_MAX = 4  # each response is built in memory
HEAD_BYTES_MAX = 16 << 10
FIRST_REQUEST_S_MAX = 10.0  # includes the TLS handshake
IDLE_S_MAX = 330.0  # Prometheus closes its idle connections after 5 minutes
ANSWER_S_MAX = 30.0
CLOSE_S_MAX = 1.0
BIND_AGAIN_S = 60.0
COMPRESSED_BYTES_MIN = 1024
_ACCEPT_BACK_OFF_S = 0.2
_TEXT = "text/plain; charset=utf-8"
_STATUS = {Kind.DENIED: 401, Kind.NOT_FOUND: 404, Kind.EXHAUSTED: 429}

# Authenticates a request. The result, `Visible`, says which tenants' and apps' metrics the caller may see.
Admit = Callable[[str, bytes | None, str], Awaitable[Visible]]  # takes Authorization header, certificate and address


@dataclass(frozen=True)
class Page:
    content_type: str
    read: Callable[[Visible], Awaitable[str]]  # may raise Refused


class MetricsServer:
    def __init__(
        self,
        identity: Identity,
        sockets: Sockets,
        admit: Admit,
        pages: Mapping[str, Page],
        on_listening: Callable[[], None],
    ) -> None:
        self._identity = identity
        self._sockets = sockets
        self._admit = admit
        self._pages = pages
        self._on_listening = on_listening
        self._tls: tuple[int, ssl.SSLContext] | None = None  # cached with the identity's generation
        self._connections = Connections(JoinPortLimits(CONNECTIONS_MAX, CONNECTIONS_PER_ADDRESS_MAX))
        self._limiter = trio.CapacityLimiter(ANSWERS_AT_ONCE_MAX)

    async def run(self, address: str, port: int) -> None:
        """Serves until cancelled. If the port is taken it keeps retrying, since the host works without it."""
        listener = await self._listen(address, port)
        async with trio.open_nursery() as nursery, listener:
            self._on_listening()
            while True:
                try:
                    nursery.start_soon(self._connection, await listener.accept())
                except OSError as error:  # out of descriptors or memory
                    logger.error("cannot accept connections to the metrics port: %s", error)
                    await trio.sleep(_ACCEPT_BACK_OFF_S)

    async def _listen(self, address: str, port: int) -> trio.SocketListener:
        is_reported = False
        while True:
            try:
                return await self._sockets.listen(address, port)
            except OSError as error:
                if not is_reported:
                    logger.warning("cannot serve metrics on %s port %d: %s; see [metrics] port", address, port, error)
                is_reported = True
            await ticker.sleep(BIND_AGAIN_S)

    async def _connection(self, stream: trio.SocketStream) -> None:
        async with stream:
            try:
                address = str(stream.socket.getpeername()[0]).removeprefix("::ffff:")
            except OSError:
                return
            scope = trio.CancelScope()
            connection = Connection(address, scope.cancel)
            if not self._connections.admit(connection, relays=False):
                return
            try:
                with scope, contextlib.suppress(trio.BrokenResourceError, trio.ClosedResourceError):
                    await self._serve(stream, address, scope)
            except Exception:
                logger.exception("answering %s on the metrics port failed", address)
            finally:
                self._connections.remove(connection)

    async def _serve(self, tcp_stream: trio.SocketStream, address: str, scope: trio.CancelScope) -> None:
        stream = trio.SSLStream(tcp_stream, self._context(), server_side=True, https_compatible=True)
        http = h11.Connection(h11.SERVER, max_incomplete_event_size=HEAD_BYTES_MAX)
        scope.deadline = trio.current_time() + FIRST_REQUEST_S_MAX
        try:
            while isinstance(request := await _next_event(http, stream), h11.Request):
                scope.deadline = trio.current_time() + ANSWER_S_MAX
                # A request with a body gets its answer, and then the connection is closed.
                is_complete = isinstance(http.next_event(), h11.EndOfMessage)
                status, content_type, body = await self._answer(request, stream.getpeercert(binary_form=True), address)
                await _send(
                    http,
                    stream,
                    request,
                    status,
                    content_type,
                    body,
                    keep_alive=is_complete and status == HTTPStatus.OK,
                )
                if http.states != {h11.CLIENT: h11.DONE, h11.SERVER: h11.DONE}:
                    break
                http.start_next_cycle()
                scope.deadline = trio.current_time() + IDLE_S_MAX
        except h11.RemoteProtocolError as error:
            if http.our_state in (h11.IDLE, h11.SEND_RESPONSE):  # the error's text is not sent: it may quote the token
                await _send(http, stream, None, error.error_status_hint, _TEXT, "bad request\n", keep_alive=False)
        scope.deadline = trio.current_time() + CLOSE_S_MAX
        await stream.aclose()

    async def _answer(self, request: h11.Request, certificate: bytes | None, address: str) -> tuple[int, str, str]:
        if request.method not in (b"GET", b"HEAD"):
            return HTTPStatus.METHOD_NOT_ALLOWED, _TEXT, "only GET and HEAD are allowed\n"
        try:
            visible = await self._admit(_header(request, b"authorization"), certificate, address)
            page = self._pages.get(request.target.decode("latin-1").partition("?")[0])
            if page is None:
                raise Refused(f"this port serves {', '.join(self._pages)}", Kind.NOT_FOUND)
            async with self._limiter:
                return HTTPStatus.OK, page.content_type, await page.read(visible)
        except Refused as refused:
            return _STATUS.get(refused.kind, HTTPStatus.SERVICE_UNAVAILABLE), _TEXT, f"{refused.message}\n"

    def _context(self) -> ssl.SSLContext:
        if self._tls is None or self._tls[0] != self._identity.generation:
            self._tls = self._identity.generation, NodeTls(self._identity).metrics_server_context()
        return self._tls[1]


async def _next_event(http: h11.Connection, stream: trio.abc.Stream) -> object:
    while (event := http.next_event()) is h11.NEED_DATA:
        http.receive_data(bytes(await stream.receive_some(HEAD_BYTES_MAX)))
    return event


async def _send(
    http: h11.Connection,
    stream: trio.abc.Stream,
    request: h11.Request | None,
    status: int,
    content_type: str,
    text: str,
    *,
    keep_alive: bool,
) -> None:
    body = text.encode(errors="replace")
    headers = {"content-type": content_type, "cache-control": "no-store", "x-content-type-options": "nosniff"}
    if (
        request is not None
        and len(body) >= COMPRESSED_BYTES_MIN
        and _accepts_gzip(_header(request, b"accept-encoding"))
    ):
        body = await trio.to_thread.run_sync(zlib.compress, body, 1, zlib.MAX_WBITS | 16)
        headers["content-encoding"] = "gzip"
    headers["content-length"] = str(len(body))
    if status == HTTPStatus.UNAUTHORIZED:
        headers["www-authenticate"] = 'Bearer realm="fairway"'
    if status == HTTPStatus.METHOD_NOT_ALLOWED:
        headers["allow"] = "GET, HEAD"
    if not keep_alive:
        headers["connection"] = "close"
    data = http.send(h11.Response(status_code=status, reason=HTTPStatus(status).phrase, headers=[*headers.items()]))
    if request is None or request.method != b"HEAD":
        data += http.send(h11.Data(body))
    await stream.send_all(data + http.send(h11.EndOfMessage()))


def _header(request: h11.Request, name: bytes) -> str:
    return next((value.decode("latin-1") for key, value in request.headers if key == name), "")


def _accepts_gzip(accept_encoding: str) -> bool:
    codings = (entry.partition(";q=") for entry in accept_encoding.lower().replace(" ", "").split(","))
    return any(name == "gzip" and (not weight or weight.strip("0.")) for name, _, weight in codings)
