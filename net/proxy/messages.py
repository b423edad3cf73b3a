"""Configures Envoy's HTTP handling so that messages pass through unchanged. Pure."""

from __future__ import annotations

from collections.abc import Sequence

from net.proxy import syntax
from net.proxy.model import ProxySettings
from net.proxy.syntax import Json, extension, header, http_filter, share, with_headers

NO_HOST = "no-host.fairway"  # the host of an HTTP/1.0 request without one; no route can have this name
FIELD_BYTES_MIN = 4  # the smallest header field; turns a size limit into a limit on their number
_CASE = extension("http.header_formatters.preserve_case.v3.PreserveCaseFormatterConfig", forward_reason_phrase=True)
_HTTP1 = {"header_key_format": {"stateful_formatter": _CASE}, "enable_trailers": True}
# A slow client makes Envoy buffer one stream's window. The connection's window is large, since all clients share it.
_WINDOWS = {"initial_stream_window_size": 1 << 20, "initial_connection_window_size": 1 << 30}
TO_SERVERS: Json = {
    "http_protocol_options": _HTTP1 | {"allow_chunked_length": True},
    "http2_protocol_options": _WINDOWS,
}
# After an upgrade to one of these protocols, further requests would pass unchecked. So such Upgrade headers are
# ignored. They are only offers, and clients work without them.
_IGNORED_UPGRADES = [{"prefix": protocol, "ignore_case": True} for protocol in ("TLS/", "HTTP/", "h2")]
# Envoy upgrades only to protocols that it is configured for, so every upgrade is renamed to this until its filters are
# chosen. A chunked body would be lost, so such a request gets a name that Envoy refuses.
_ANY_PROTOCOL = "any"
# The NOTE_ mutations save a value in a private header before routing.
NOTE_UPGRADE = [
    *syntax.header_replacements({syntax.UPGRADE: "%REQ(upgrade)%"}),
    {"append": header("upgrade", f"{_ANY_PROTOCOL}%REQ(transfer-encoding)%", "OVERWRITE_IF_EXISTS")},
]
# Envoy removes a Referer that it finds malformed, as with a fragment or a space, after the early header mutations have
# run.
NOTE_REFERER = syntax.header_replacements({syntax.REFERER: "%REQ(referer)%"})
# The first HTTP filter applies this mutation, which puts the saved Referer back.
RESTORE_REFERER = {"append": header("referer", f"%REQ({syntax.REFERER})%", "ADD_IF_ABSENT")}
# The BODY header holds a number made of three parts: "1", the first digits of the body's length, and a duration if the
# request ended with its headers (no HTTP/2 header shows that). So it is just "1" if a body of unknown length follows.
STREAMED = "1"
LENGTH_DIGITS_MAX = 5
NOTE_BODY = {"append": header(syntax.BODY, f"{STREAMED}%REQ(content-length):{LENGTH_DIGITS_MAX}%%REQUEST_DURATION%")}
# Refuses an upgrade request that has a body. Envoy holds back everything after the headers until the server has
# switched protocols, so a server that waits for the body would hang.
_NO_BODY = http_filter(
    "fault.v3.HTTPFault",
    abort={"http_status": 400, "percentage": share(0)},
    headers=[{"name": "content-length", "range_match": {"start": 1, "end": str(1 << 62)}}],
)


def response_limits(settings: ProxySettings) -> Json:
    """Returns the response header limits for a cluster's common HTTP options."""
    size_bytes = settings.response_header_bytes_max
    return {"max_response_headers_kb": size_bytes >> 10, "max_headers_count": size_bytes // FIELD_BYTES_MIN}


def from_clients(header_bytes_max: int, streams_max: int, window_bytes: int, idle_timeout: str) -> Json:
    """Returns the connection manager's protocol options and limits for clients."""
    return {
        "generate_request_id": False,
        "server_header_transformation": "PASS_THROUGH",
        "proxy_100_continue": True,
        "max_request_headers_kb": header_bytes_max >> 10,
        "common_http_protocol_options": {
            "idle_timeout": idle_timeout,
            "max_headers_count": header_bytes_max // FIELD_BYTES_MIN,
        },
        "http_protocol_options": {
            **_HTTP1,
            "accept_http_10": True,
            "default_host_for_http_10": NO_HOST,
            "allow_custom_methods": True,
            "ignore_http_11_upgrade": _IGNORED_UPGRADES,
        },
        "http2_protocol_options": {
            "max_concurrent_streams": streams_max,
            "initial_stream_window_size": window_bytes,
            "initial_connection_window_size": window_bytes * 4 // 3,  # one stalled upload does not stop the others
        },
    }


def with_upgrades(filters: Sequence[Json], early: Sequence[Json]) -> Json:
    """Returns the connection manager's filter and upgrade fields. `early` changes headers before routing."""
    restore = with_headers({"upgrade": f"%REQ({syntax.UPGRADE})%"}) | {"name": "upgrade"}
    mutations = [*early, *NOTE_UPGRADE, *NOTE_REFERER, NOTE_BODY]
    early_mutation = extension("http.early_header_mutation.header_mutation.v3.HeaderMutation", mutations=mutations)
    return {
        "early_header_mutation_extensions": [early_mutation],
        "http_filters": filters,
        "upgrade_configs": [{"upgrade_type": _ANY_PROTOCOL, "filters": [restore, _NO_BODY, *filters]}],
    }


def matched_as(name: str) -> str:
    """Returns the name that a header has while a route is chosen."""
    return syntax.UPGRADE if name.lower() == "upgrade" else name
