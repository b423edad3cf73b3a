"""Routes beside the rest of the cluster: who owns a host name, and who has ports 80 and 443. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

from daemon.errors import Kind, Refused
from daemon.state.host_listeners import listener_at
from proto import objects_pb2 as objects
from proto.http_pb2 import Issuer, Route
from raft.store import Store
from spec.http.matching import names_covering
from spec.http.routes import CLUSTER_ISSUER, LETS_ENCRYPT, match_of
from spec.http.service import ANY_HOST, INGRESS_LABEL, INGRESS_PORTS, PROXY_PROGRAM, hosts_of, route_name, tls_source

ROUTES_MAX = 10_000  # of the cluster, counted once for each host name
Specs = Mapping[str, objects.ServiceSpec]


def serves_ingress(node: objects.Node) -> bool:
    return node.meta.labels.get(INGRESS_LABEL) != "false"


def check_routes(store: Store, tenant: str, app: str, specs: Specs, *, whole_app: bool = True) -> None:
    """`specs`: services of the app as they will be, by name. Raises Refused."""
    routes = any(spec.http.routes for spec in specs.values())
    publishing = next(_publishing(specs), "")
    if not routes and not publishing:
        return
    others = [
        each
        for each in store.table(objects.Service)
        if not each.removing
        and not ((each.meta.tenant, each.app) == (tenant, app) and (whole_app or each.meta.name in specs))
    ]
    routed = [each for each in others if each.spec.http.routes]
    if publishing and routed:
        raise Refused(
            f"{publishing}, which the routes of app {routed[0].app} need; give it a route instead (x-fairway.http)",
            Kind.CONFLICT,
        )
    if not routes:
        return
    for taken in _publishing({f"{each.app}/{each.meta.name}": each.spec for each in others}):
        raise Refused(f"routes need ports 80 and 443, but {taken}; give it a route or another port", Kind.CONFLICT)
    if not any(each.spec.http.routes for each in store.table(objects.Service)):
        _check_hosts(store)
    _check_names(store, tenant, specs, routed)


def _publishing(specs: Specs) -> Iterator[str]:
    for name in sorted(specs):
        for port in specs[name].ports:
            if (port.protocol, port.published) in INGRESS_PORTS:
                yield f"service {name} publishes port {port.published}"


def _check_hosts(store: Store) -> None:
    for node in filter(serves_ingress, store.table(objects.Node)):
        for protocol, port in INGRESS_PORTS if node.state != objects.NODE_STATE_DOWN else ():
            found = listener_at(node, (protocol, port, "")) or listener_at(node, (protocol, port, "127.0.0.1"))
            if found is not None and found.program not in (PROXY_PROGRAM, ""):  # "": it ended when the host looked
                raise Refused(
                    f"routes need port {port}, but {found.program} listens on it on {node.meta.name}; stop it, or "
                    f"leave that host out: `fairway node label {node.meta.name} {INGRESS_LABEL}=false`",
                    Kind.CONFLICT,
                )


def _check_names(store: Store, tenant: str, specs: Specs, others: Sequence[objects.Service]) -> None:
    matches: dict[tuple[object, ...], str] = {}
    sources: dict[str, tuple[str, ...]] = {}
    foreign: set[str] = set()
    for other in others:
        for route in other.spec.http.routes:
            matches.update({(host, *match_of(route)): f"{other.app}/{other.meta.name}" for host in hosts_of(route)})
            sources.update(dict.fromkeys(route.hosts if route.HasField("tls") else (), tls_source(route)))
            foreign.update(hosts_of(route) if other.meta.tenant != tenant else ())
    above_foreign = {name for host in foreign for name in names_covering(host)[:-1]}
    for service in sorted(specs):
        for index, route in enumerate(specs[service].http.routes):
            where = f"route {service}/{route_name(route, index)}"
            _check_issuer(store, route, where)
            for host in hosts_of(route):
                if host in above_foreign or foreign.intersection(names_covering(host)) - {ANY_HOST}:
                    raise Refused(f"{where}: another tenant has routes for {host}", Kind.CONFLICT)
                if (owner := matches.setdefault((host, *match_of(route)), service)) != service:
                    raise Refused(f"{where} takes the same requests for {host} as a route of {owner}", Kind.CONFLICT)
                if route.HasField("tls") and sources.get(host, tls_source(route)) != tls_source(route):
                    raise Refused(f"{where}: another service has set tls for {host}; leave it out here", Kind.CONFLICT)
    if len(matches) > ROUTES_MAX:
        raise Refused(f"the cluster would have {len(matches)} routes; the limit is {ROUTES_MAX}", Kind.EXHAUSTED)


def _check_issuer(store: Store, route: Route, where: str) -> None:
    name = route.tls.issuer
    if name in ("", CLUSTER_ISSUER):
        return
    issuer = store.table(Issuer).unique("name", name)
    if issuer is None and name != LETS_ENCRYPT:
        raise Refused(f"{where}: there is no issuer {name}; `fairway issuer create {name}` makes it", Kind.NOT_FOUND)
    if any(host.startswith("*") for host in route.hosts) and (issuer is None or not issuer.dns_hook):
        raise Refused(f"{where}: a wildcard certificate needs an issuer with --dns-hook", Kind.NOT_POSSIBLE)
