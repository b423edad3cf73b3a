"""Builds the listeners on ports 80 and 443, with their certificates and routes. Pure."""

from __future__ import annotations

import contextlib
from collections.abc import Mapping, Sequence
from functools import partial

from net.proxy import forwarded, routes
from net.proxy.clusters import KEEPALIVE
from net.proxy.listeners import TLS_INSPECTOR, ingress_chain, listener, tls_for
from net.proxy.model import INGRESS, SecretName
from net.proxy.parts import NotAvailable, Parts
from net.proxy.paths import ambiguous_path_routes, normalizer
from net.proxy.planned_hosts import PlannedHosts
from net.proxy.streamed import with_streamed
from net.proxy.syntax import Json, answer, extension, header, header_is, truthy_fields
from net.proxy.table import Entry, certified_as, tcp_of, tls_of, withheld_names
from net.proxy.tcp import MISDIRECTED, tcp_chains
from proto import http_pb2 as http
from spec.http.certificates import served_pem
from spec.http.service import HTTP_PORT, HTTPS_PORT

ACME_PATH = "/.well-known/acme-challenge/"
ACME_PROTOCOL = "acme-tls/1"
Table = Mapping[str, Sequence[Entry]]
_CLOSED = answer(503, "this route cannot be served\n")
_TO_HTTPS = {"redirect": {"https_redirect": True, "response_code": "PERMANENT_REDIRECT"}}


def ingress_routes(parts: Parts, table: Table, planned: PlannedHosts) -> Json:
    hosts_by_routes: dict[
        tuple[bool, tuple[str, ...]], list[str]
    ] = {}  # host names with the same routes share their limits
    for host, entries in table.items():
        hosts_by_routes.setdefault(
            (bool(certified_as(table, host)), tuple(entry.name for entry in entries)), []
        ).append(host)
    hosts = []
    for (secure, _), names in hosts_by_routes.items():
        plan = partial(_virtual_host, names=names, entries=table[names[0]], secure=secure)
        hosts.append(planned.get(parts, (secure, *names), table[names[0]], plan))
    if withheld := withheld_names(table, parts.desired.domains):
        hosts.append({"domains": withheld, "routes": []})
    return routes.route_configuration(
        INGRESS,
        hosts,
        ignore_port_in_host_matching=True,
        ignore_path_parameters_in_path_matching=True,
        request_headers_to_add=[*forwarded.CLIENT_HEADERS, routes.RETRY_READS],
    )


def _virtual_host(parts: Parts, names: Sequence[str], entries: Sequence[Entry], secure: bool) -> Json:
    host_routes = [
        {
            "match": {"path": ACME_PATH + certificate.key_authorization.partition(".")[0]},
            **answer(200, certificate.key_authorization),
        }
        for certificate in filter(None, map(parts.desired.certificates.get, names))
        if certificate.key_authorization and certificate.challenge == http.CHALLENGE_KIND_HTTP
    ]
    if tcp := tcp_of(entries):
        host_routes.append(MISDIRECTED)
        if not (entries := entries[1:]):
            host_routes.append({"name": tcp.name, "match": routes.EVERY_PATH, **_TO_HTTPS})
    host_routes += ambiguous_path_routes(parts, [entry.route for entry in entries])
    for entry in entries:
        if entry.closed:
            host_routes.append({"name": entry.name, "match": routes.match(entry.route), **_CLOSED})
            continue
        if secure and not entry.route.allow_http:
            plain = routes.match(entry.route, header_is("x-forwarded-proto", ["http"]))
            host_routes.append({"name": entry.name, "match": plain, **_TO_HTTPS})
        host_routes += with_streamed(parts, {"match": routes.match(entry.route), **routes.route_handling(parts, entry)})
    result: Json = {"domains": names, "routes": host_routes}
    if secure and not parts.settings.proxy_protocol:
        result["response_headers_to_add"] = [header("alt-svc", f'h3=":{HTTPS_PORT}"; ma=86400')]
    return result


def ingress_listeners(parts: Parts, table: Table) -> list[Json]:
    settings = parts.settings
    peers = forwarded.peers(settings)
    plain = [ingress_chain(parts, **options) | truthy_fields(filter_chain_match=match) for match, options in peers]
    over_quic = [
        ingress_chain(parts, codec_type="HTTP3", **options) | truthy_fields(filter_chain_match=match)
        for match, options in peers
    ]
    secure = []
    quic = []
    for host, entries in table.items():
        if (tls := tls_of(entries)) is not None:
            with contextlib.suppress(NotAvailable):
                context = parts.certificate(host, *_certificate(parts, host, tls))
                tls_fields = tls_for(host, context | {"alpn_protocols": ["h2", "http/1.1"]})
                secure += [_merge_chain(chain, tls_fields) for chain in plain]
                quic += [_merge_chain(chain, _quic_for(host, context)) for chain in over_quic]
    served = {name for chain in secure for name in chain["filter_chain_match"]["server_names"]}
    secure += tcp_chains(
        parts, table, served, lambda host, tls: parts.certificate(host, *_certificate(parts, host, tls))
    )
    secure += [_challenge(parts, host, pem) for host, pem in sorted(parts.desired.challenges.items())]
    listener_filters = (
        [extension("filters.listener.proxy_protocol.v3.ProxyProtocol")] if settings.proxy_protocol else []
    )
    timeout = f"{settings.header_timeout_s}s"
    secure = [
        chain | {"transport_socket_connect_timeout": timeout} if "transport_socket" in chain else chain
        for chain in secure
    ]
    result = [
        listener("http", settings.addresses, HTTP_PORT, plain, listener_filters=listener_filters),
        normalizer(parts),
    ]
    if secure:
        result.append(
            listener(
                "https", settings.addresses, HTTPS_PORT, secure, listener_filters=[*listener_filters, TLS_INSPECTOR]
            )
        )
        result[-1] |= {"tcp_keepalive": KEEPALIVE, "listener_filters_timeout": timeout}
    if quic and not settings.proxy_protocol:
        result.append(
            listener("quic", settings.addresses, HTTPS_PORT, quic, "UDP", udp_listener_config={"quic_options": {}})
        )
    return result


def _merge_chain(chain: Json, tls_fields: Json) -> Json:
    return (
        chain
        | tls_fields
        | {"filter_chain_match": chain.get("filter_chain_match", {}) | tls_fields["filter_chain_match"]}
    )


def _certificate(parts: Parts, host: str, tls: http.RouteTls) -> list[bytes]:
    if not tls.issuer:
        return served_pem(*parts.files(tls.certificate, tls.key))
    issued = parts.desired.certificates.get(host)
    if issued is None or not issued.chain_pem:
        raise NotAvailable
    return parts.secrets(SecretName.of_certificate(issued))


def _quic_for(host: str, context: Json) -> Json:
    transport = extension(
        "transport_sockets.quic.v3.QuicDownstreamTransport",
        downstream_tls_context={"common_tls_context": context},
        enable_early_data=False,  # early data can be replayed
    )
    return {"filter_chain_match": {"server_names": [host]}, "transport_socket": transport}


def _challenge(parts: Parts, host: str, pem: bytes) -> Json:
    """Returns the chain for a TLS-ALPN-01 challenge, which the handshake alone answers (RFC 8737)."""
    chain = tls_for(host, parts.certificate(pem.decode(), pem) | {"alpn_protocols": [ACME_PROTOCOL]})
    chain["filter_chain_match"]["application_protocols"] = [ACME_PROTOCOL]
    return chain | {"filters": [extension("filters.network.echo.v3.Echo")]}
