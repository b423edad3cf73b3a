"""What the port behind a route speaks, and the routes that carry TCP instead of HTTP."""

from __future__ import annotations

from typing import Any, NamedTuple

from proto.http_pb2 import PORT_PROTOCOL_HTTP1, PORT_PROTOCOL_HTTP2, BackendTls, Http, TcpRoute
from spec.http.fields import CONFIG, NAME, TOKEN, Checked, HostName
from spec.kinds import Choice, Flag, Text, TextList, text_of
from spec.problems import KeyPath
from spec.table import Field, Part

_WITH_TLS = ("https", "h2")
# An allow list, so that no later key of HTTP routes is accepted and ignored.
_OF_TCP = {"name", "hosts", "tcp", "tls", "port", "backends", "backend_tls", "allow_from", "idle_timeout", "access_log"}


class Speaks(NamedTuple):
    http2: bool
    tls: BackendTls | None


def speaks(http: Http, way: Any = None) -> Speaks:
    """`way`: a route, backend or mirror that leads to the service. What it does not say, the service does."""
    own = way.backend_tls if way is not None and way.HasField("backend_tls") else None
    if way is not None and way.protocol:
        return Speaks(way.protocol == PORT_PROTOCOL_HTTP2, own)
    return Speaks(http.http2, own or (http.backend_tls if http.HasField("backend_tls") else None))


class _Protocol(Choice):
    def __init__(self, http1: object, http2: object) -> None:
        super().__init__({"http": http1, "h2c": http2, "grpc": http2, "https": http1, "h2": http2})

    def fill(self, value: Any, message: Any, name: str, at: KeyPath) -> None:
        super().fill(value, message, name, at)
        if isinstance(value, str) and text_of(value).strip() in _WITH_TLS:
            message.backend_tls.SetInParent()


class _Unless(Flag):
    """For a field that says the opposite of its key, so that its default is the safe one."""

    def parse(self, value: Any) -> bool:
        return not super().parse(value)

    def words(self, value: Any) -> str:
        return super().words(not value)


def _check_tls(tls: BackendTls, at: KeyPath) -> None:
    if not tls.ListFields():
        at.refuse("needs ca, server_name or verify: false, to say which certificate the service may show")
    if tls.server_name.rpartition(".")[2].isdigit():
        at["server_name"].refuse("must be a host name, not an address")


_TLS = Checked(
    Field(
        "server_name",
        "server_name",
        HostName(NAME, "example.com", what="a host name", characters_max=253),
        "Sent as SNI, and required in the certificate; default: the service's name",
    ),
    Field("ca", "ca", CONFIG, "Config with the CAs to trust, in PEM; default: the public ones"),
    Field("verify", "unverified", _Unless(), "`false` accepts any certificate"),
    apart=(("ca", "verify"),),
    rule=_check_tls,
)
_ABOUT_TLS = "[TLS to the service](backends.md#https)"
OF_SERVICE = (
    Field("protocol", "http2", _Protocol(False, True), "`http` (default), `h2c`, `grpc`, `https` or `h2`"),
    Field("backend_tls", "backend_tls", Part(_TLS), _ABOUT_TLS, needs_value=True),
)
_PROTOCOL = _Protocol(PORT_PROTOCOL_HTTP1, PORT_PROTOCOL_HTTP2)
OF_ROUTE = (
    Field("protocol", "protocol", _PROTOCOL, "[What the port speaks](backends.md); default: `http.protocol`"),
    OF_SERVICE[1],
)
OF_BACKEND = (
    Field("protocol", "protocol", _PROTOCOL, "As for a route"),
    Field("backend_tls", "backend_tls", Part(_TLS), "As for a route", needs_value=True),
)
_TCP = Checked(
    Field(
        "tls",
        "tls",
        Choice({"passthrough": TcpRoute.TLS_PASSTHROUGH, "terminate": TcpRoute.TLS_TERMINATE}),
        "`passthrough`: the service ends TLS. `terminate`: the proxy does",
    ),
    Field(
        "alpn",
        "alpn",
        TextList(Text(rf"{TOKEN}(?:/{TOKEN})*", "mqtt", what="a protocol", characters_max=255), count_max=16),
        "Protocols that the proxy accepts in the handshake; default: it selects none",
    ),
    Field(
        "proxy_protocol",
        "proxy_protocol",
        Choice({"v1": 1, "v2": 2, "1": 1, "2": 2}),
        "`v1` or `v2`: tell the service the client's address",
    ),
    needs=("tls",),
)
TCP = Field("tcp", "tcp", Part(_TCP, short="tls"), "Make it a [TCP route](tcp-routes.md)", needs_value=True)


def passes_through(route: Any) -> bool:
    return bool(route.tcp.tls == TcpRoute.TLS_PASSTHROUGH)


def check_tcp(table: Checked, route: Any, at: KeyPath) -> None:
    """`table`: that of routes."""
    if not route.HasField("tcp"):
        return
    others = tuple(each.key for each in table.fields if each.key not in _OF_TCP and "." not in each.target)
    for key in table.given(route, others):
        at.below(key.split(".")).refuse("has no effect on a TCP route, whose requests the proxy does not read")
    if not route.hosts:
        at["tcp"].refuse("needs hosts; to take every connection, publish a port instead")
    if any(host.rpartition(".")[2].isdigit() for host in route.hosts):
        at["tcp"].refuse("needs host names, since clients send no address as SNI")
    ended = [(at["tls"], route.HasField("tls")), (at["tcp"]["alpn"], route.tcp.alpn)]
    ended.append((at["backend_tls"], route.HasField("backend_tls")))
    for index, each in enumerate(route.backends):
        place = at["backends"][index]
        ended.append((place["backend_tls"], each.HasField("backend_tls")))
        for key in _given_for_http(each):
            place[key].refuse("has no effect on a TCP route")
    for place in (place for place, given in ended if given and passes_through(route)):
        place.refuse("has no effect with passthrough, where the service ends TLS")
    if route.tcp.tls == TcpRoute.TLS_TERMINATE and not route.HasField("tls"):
        at["tcp"].refuse("needs tls, for the certificate with which the proxy ends TLS")


def _given_for_http(backend: Any) -> list[str]:
    return [each.name for each, _ in backend.ListFields() if each.name not in {"service", "weight", *_OF_TCP}]


def tcp_tls(http: Http, route: Any, way: Any) -> BackendTls | None:
    """To the service, on a TCP route. `way`: the route itself, or one of its backends."""
    if passes_through(route):
        return None
    return speaks(http if way.port in (0, http.port) else Http(), way).tls
