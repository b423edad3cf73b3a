"""Defines the protocol and TLS settings of backends, and the routes that carry TCP instead of HTTP.

A `Field` maps a YAML key to a protobuf field and a value type (spec/table.py). `Part` reads a nested mapping; a bare
value sets the key `short`. `at` is the key being checked, and collects its errors.
"""

from __future__ import annotations

from typing import Any, NamedTuple

from proto.http_pb2 import PORT_PROTOCOL_HTTP1, PORT_PROTOCOL_HTTP2, BackendTls, Http, TcpRoute
from spec.http.fields import CONFIG, NAME, TOKEN, CheckedTable, HostName
from spec.kinds import Choice, Flag, Text, TextList, text_of
from spec.problems import KeyPath
from spec.table import Field, Part

_TLS_PROTOCOLS = ("https", "h2")
# This is an allow list, so that TCP routes do not silently ignore keys that are added to HTTP routes later.
_TCP_ROUTE_KEYS = {
    "name",
    "hosts",
    "tcp",
    "tls",
    "port",
    "backends",
    "backend_tls",
    "allow_from",
    "idle_timeout",
    "access_log",
}


class BackendProtocol(NamedTuple):
    http2: bool
    tls: BackendTls | None


def backend_protocol(http: Http, via: Any = None) -> BackendProtocol:
    """Returns the protocol and TLS settings for reaching a service.

    `via` is a route, backend or mirror that leads to the service. Its settings override those of the service.
    """
    tls_override = via.backend_tls if via is not None and via.HasField("backend_tls") else None
    if via is not None and via.protocol:
        return BackendProtocol(via.protocol == PORT_PROTOCOL_HTTP2, tls_override)
    return BackendProtocol(http.http2, tls_override or (http.backend_tls if http.HasField("backend_tls") else None))


class _Protocol(Choice):
    def __init__(self, http1: object, http2: object) -> None:
        super().__init__({"http": http1, "h2c": http2, "grpc": http2, "https": http1, "h2": http2})

    def fill(self, value: Any, message: Any, name: str, at: KeyPath) -> None:
        super().fill(value, message, name, at)
        if isinstance(value, str) and text_of(value).strip() in _TLS_PROTOCOLS:
            message.backend_tls.SetInParent()


class _NegatedFlag(Flag):
    """Stores the negation of a flag, so that an unset field has the safe meaning."""

    def parse(self, value: Any) -> bool:
        return not super().parse(value)

    def format_value(self, value: Any) -> str:
        return super().format_value(not value)


def _check_tls(tls: BackendTls, at: KeyPath) -> None:
    if not tls.ListFields():
        at.refuse("needs ca, server_name or verify: false, to say which certificate the service may show")
    if tls.server_name.rpartition(".")[2].isdigit():
        at["server_name"].refuse("must be a host name, not an address")


_TLS = CheckedTable(
    Field(
        "server_name",
        "server_name",
        HostName(NAME, "example.com", what="a host name", characters_max=253),
        "Sent as SNI, and required in the certificate; default: the service's name",
    ),
    Field("ca", "ca", CONFIG, "Config with the CAs to trust, in PEM; default: the public ones"),
    Field("verify", "unverified", _NegatedFlag(), "`false` accepts any certificate"),
    exclusive=(("ca", "verify"),),
    rule=_check_tls,
)
_TLS_DESCRIPTION = "[TLS to the service](backends.md#https)"
SERVICE_PROTOCOL_FIELDS = (
    Field("protocol", "http2", _Protocol(False, True), "`http` (default), `h2c`, `grpc`, `https` or `h2`"),
    Field("backend_tls", "backend_tls", Part(_TLS), _TLS_DESCRIPTION, needs_value=True),
)
_PROTOCOL = _Protocol(PORT_PROTOCOL_HTTP1, PORT_PROTOCOL_HTTP2)
ROUTE_PROTOCOL_FIELDS = (
    Field("protocol", "protocol", _PROTOCOL, "[What the port speaks](backends.md); default: `http.protocol`"),
    SERVICE_PROTOCOL_FIELDS[1],
)
BACKEND_PROTOCOL_FIELDS = (
    Field("protocol", "protocol", _PROTOCOL, "As for a route"),
    Field("backend_tls", "backend_tls", Part(_TLS), "As for a route", needs_value=True),
)
_TCP = CheckedTable(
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
    """Returns whether the route uses TLS passthrough."""
    return bool(route.tcp.tls == TcpRoute.TLS_PASSTHROUGH)


def check_tcp(table: CheckedTable, route: Any, at: KeyPath) -> None:
    """Validates a TCP route. `table` is the table of route fields."""
    if not route.HasField("tcp"):
        return
    http_keys = tuple(
        field.key for field in table.fields if field.key not in _TCP_ROUTE_KEYS and "." not in field.target
    )
    for key in table.given(route, http_keys):
        at.below(key.split(".")).refuse("has no effect on a TCP route, whose requests the proxy does not read")
    if not route.hosts:
        at["tcp"].refuse("needs hosts; to take every connection, publish a port instead")
    if any(host.rpartition(".")[2].isdigit() for host in route.hosts):
        at["tcp"].refuse("needs host names, since clients send no address as SNI")
    termination_settings = [(at["tls"], route.HasField("tls")), (at["tcp"]["alpn"], route.tcp.alpn)]
    termination_settings.append((at["backend_tls"], route.HasField("backend_tls")))
    for index, backend in enumerate(route.backends):
        key_path = at["backends"][index]
        termination_settings.append((key_path["backend_tls"], backend.HasField("backend_tls")))
        for key in _http_only_keys(backend):
            key_path[key].refuse("has no effect on a TCP route")
    for key_path, is_set in termination_settings:
        if is_set and passes_through(route):
            key_path.refuse("has no effect with passthrough, where the service ends TLS")
    if route.tcp.tls == TcpRoute.TLS_TERMINATE and not route.HasField("tls"):
        at["tcp"].refuse("needs tls, for the certificate with which the proxy ends TLS")


def _http_only_keys(backend: Any) -> list[str]:
    return [
        field.name for field, _ in backend.ListFields() if field.name not in {"service", "weight", *_TCP_ROUTE_KEYS}
    ]


def tcp_tls(http: Http, route: Any, via: Any) -> BackendTls | None:
    """Returns the TLS settings from proxy to service on a TCP route. `via` is the route or one of its backends."""
    if passes_through(route):
        return None
    return backend_protocol(http if via.port in (0, http.port) else Http(), via).tls
