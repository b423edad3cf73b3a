"""Builds Envoy's TCP routes, which send connections on the HTTPS port to a service (`Frontend`) by their SNI. Pure.

Envoy drains a filter chain that changes. So a chain names its clusters after the host name, and those clusters hold
everything that can change with the service or with the route's position in the Compose file.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Callable, Collection, Mapping, Sequence

from net.proxy import syntax
from net.proxy.backend_tls import transport_to
from net.proxy.builder import ConfigBuilder, NotAvailable
from net.proxy.clusters import BackendSpec, tcp_cluster
from net.proxy.listeners import tls_for
from net.proxy.model import mesh_port
from net.proxy.peers import failing_over, fails_over
from net.proxy.syntax import Json, answer, extension, header_is, seconds, truthy_fields
from net.proxy.table import RouteEntry, tcp_of, tls_of
from proto.http_pb2 import RouteTls
from proto.objects_pb2 import Frontend
from spec.http.backends import passes_through, tcp_tls
from spec.http.matching import names_covering

CONNECT_ATTEMPTS_MAX = 3
# A browser reuses a connection for every name of its certificate. This 421 response makes it open another connection
# (RFC 9110, 15.5.20).
MISDIRECTED = {
    "match": {"prefix": "/", "headers": [header_is("x-forwarded-proto", ["https"])]},
    **answer(421, "this host name needs a connection of its own\n"),
}
Table = Mapping[str, Sequence[RouteEntry]]
Certify = Callable[[str, RouteTls], Json]  # returns the TLS context of a host name; raises NotAvailable
_ROUTE = "fairway.route"  # the cluster metadata that holds the route's name
_LOG_FORMAT = {
    "time": "%START_TIME%",
    "route": f"%CLUSTER_METADATA({_ROUTE}:name)%",
    "client": syntax.CLIENT_ADDRESS,
    "host": "%REQUESTED_SERVER_NAME%",
    "bytes": "%BYTES_SENT%",
    "duration_ms": "%DURATION%",
    "task": "%UPSTREAM_REMOTE_ADDRESS_WITHOUT_PORT%",
    "reason": "%RESPONSE_FLAGS_LONG%",
}
_ACCESS_LOG = extension("access_loggers.stream.v3.StdoutAccessLog", log_format={"json_format": _LOG_FORMAT})


def tcp_chains(builder: ConfigBuilder, table: Table, served: Collection[str], certify: Certify) -> list[Json]:
    """Returns the filter chains of TCP routes. `served` lists the host names that have an HTTPS chain."""
    tcp_routes = {host: entry for host, entries in table.items() if (entry := tcp_of(entries)) is not None}
    chains = []
    for host, entry in tcp_routes.items():
        try:
            chains.append(_closing_chain(host) if entry.closed else _chain(builder, host, entry, certify))
        except NotAvailable:
            chains.append(_closing_chain(host))
    return (
        chains + [_closing_chain(name) for name in _names_to_block(builder, table, tcp_routes, served)]
        if tcp_routes
        else []
    )


def _names_to_block(
    builder: ConfigBuilder, table: Table, tcp_routes: Mapping[str, RouteEntry], https_names: Collection[str]
) -> list[str]:
    """Returns the names that a TCP route's wildcard must not match.

    Otherwise the route's service could obtain certificates for them.
    """
    owners = {name: {owner} for domain, owner in builder.desired.domains.items() for name in (domain, f"*.{domain}")}
    owners |= {
        host: {(entry.service.tenant, entry.service.app) for entry in entries} for host, entries in table.items()
    }
    names = []
    for name in sorted(owners.keys() - tcp_routes.keys() - set(https_names)):
        nearest = next(
            (candidate for candidate in names_covering(name) if candidate in tcp_routes or candidate in https_names), ""
        )
        covering_service = tcp_routes[nearest].service if nearest in tcp_routes else None
        if covering_service is not None and (
            owners[name] - {(covering_service.tenant, covering_service.app), (covering_service.tenant, "")}
            or tls_of(table.get(name, ())) is not None
        ):
            names.append(name)
    return names


def _closing_chain(name: str) -> Json:
    """Returns a filter chain without filters, which closes the connections for a server name."""
    return {"filter_chain_match": {"server_names": [name]}}


def _chain(builder: ConfigBuilder, host: str, entry: RouteEntry, certify: Certify) -> Json:
    route = entry.route
    chain = _closing_chain(host)
    if not passes_through(route):
        chain = tls_for(host, certify(host, route.tls) | truthy_fields(alpn_protocols=list(route.tcp.alpn)))
    # `allow_from` is not checked by a filter, which would decide only at the client's first byte. By then, a service
    # that speaks first would already have sent data.
    chain["filter_chain_match"] |= truthy_fields(source_prefix_ranges=_ranges(route.allow_from))
    proxy = extension(
        "filters.network.tcp_proxy.v3.TcpProxy",
        stat_prefix="tcp",
        weighted_clusters={"clusters": _clusters(builder, entry)},
        idle_timeout=seconds(route.idle_timeout_ms),
        max_connect_attempts=CONNECT_ATTEMPTS_MAX,
        hash_policy=[{"source_ip": {}}],
        access_log=[_ACCESS_LOG] if route.access_log else [],
    )
    return chain | {"filters": [proxy]}


def _ranges(allowed: Sequence[str]) -> list[Json]:
    """Returns the ranges without duplicates, for which Envoy would reject the whole listener."""
    return [syntax.cidr(cidr) for cidr in sorted({str(ipaddress.ip_network(cidr)) for cidr in allowed})]


def _clusters(builder: ConfigBuilder, entry: RouteEntry) -> list[Json]:
    route = entry.route
    weighted_clusters = []
    destinations: list[tuple[Frontend, BackendSpec, int]] = [
        (builder.sibling(entry.service, backend.service), backend, backend.weight)
        for backend in route.backends
        if backend.weight
    ]
    for number, (target, backend_spec, weight) in enumerate(destinations or [(entry.service, route, 1)]):
        port = backend_spec.port or target.http.port
        if port in (0, mesh_port(target)):
            raise NotAvailable  # a rollback has changed the service's port
        tls = tcp_tls(target.http, route, backend_spec)
        transport = extension("transport_sockets.raw_buffer.v3.RawBuffer")
        if tls is not None:
            transport = transport_to(builder, target, tls, route.tcp.alpn)
        if route.tcp.proxy_protocol:
            transport = extension(
                "transport_sockets.proxy_protocol.v3.ProxyProtocolUpstreamTransport",
                config={"version": f"V{route.tcp.proxy_protocol}"},
                transport_socket=transport,
            )
        name = f"tcp>{min(route.hosts)}/{number}"
        metadata = {"metadata": {"filter_metadata": {_ROUTE: {"name": entry.name}}}}
        may_fail_over = tls is None and not route.tcp.proxy_protocol and fails_over(builder, target, port, None)
        local_cluster = f"{name}/local" if may_fail_over else name
        builder.clusters[local_cluster] = (
            tcp_cluster(builder, local_cluster, target, port) | {"transport_socket": transport} | metadata
        )
        if may_fail_over:
            builder.clusters[failing_over(builder, local_cluster, target, port, None, requests=False, name=name)] |= (
                metadata
            )
        weighted_clusters.append({"name": name, "weight": weight})
    return weighted_clusters
