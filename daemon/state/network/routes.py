"""Checks routes against the rest of the cluster: who owns a host name, and who has ports 80 and 443. Pure.

A service is *in transition* while a release is in progress, and may still have the previous release's routes and ports
then.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence

from daemon.node.errors import Kind, Refused, refusals_at
from daemon.state.network.domains import Domains
from daemon.state.network.host_listeners import listener_at, program_of
from daemon.state.network.route_ca import route_ca_problem
from daemon.state.tenants import grant_hint, isolated_tenant, isolated_tenants
from daemon.state.transitions import as_published, in_transition
from net.proxy.web_page import page_frontends
from proto import objects_pb2 as objects
from proto.http_pb2 import Http, Issuer, Route
from raft.store import Store
from raft.view import caller_view, unfiltered
from spec.app import DEFAULT_TENANT
from spec.http.matching import names_covering
from spec.http.routes import CLUSTER_ISSUER, LETS_ENCRYPT, match_of, route_name
from spec.http.service import (
    ANY_HOST,
    CLUSTER_ROUTES_MAX,
    INGRESS_LABEL,
    INGRESS_PORTS,
    PROXY_PROGRAM,
    WEB_PAGE_APP,
    hosts_of,
    https_conflict,
    route_path,
    tls_source,
)

Specs = Mapping[str, objects.ServiceSpec]


def serves_ingress(node: objects.Node) -> bool:
    return node.meta.labels.get(INGRESS_LABEL) != "false"


def routed_services(store: Store) -> list[objects.Service]:
    """Returns the services with the routes that are in force, and Fairway's web page in the form of a service."""
    return [*published_routes(store), *_page_services(store)]


def published_routes(store: Store) -> Iterator[objects.Service]:
    return filter(has_routes, map(as_published, store.table(objects.Service).where(may_have_routes)))


def published_mesh_routes(store: Store) -> Iterator[Route]:
    """Yields the routes in the mesh that are in force."""
    for service in store.table(objects.Service).where(may_have_mesh_routes):
        yield from as_published(service).spec.http.mesh.routes


def may_have_mesh_routes(service: objects.Service) -> bool:
    return bool(service.spec.http.mesh.routes or service.transition.kept_http.mesh.routes)


def may_have_routes(service: objects.Service) -> bool:
    return has_routes(service) or in_transition(service)


def wildcards_with_tls(services: Iterable[objects.Service]) -> set[tuple[str, str]]:
    """Returns the tenant and the name of each wildcard whose certificate also serves the routes of other apps."""
    routes = (
        (service.meta.tenant, route)
        for service in services
        if not service.removing
        for route in service.spec.http.routes
    )
    tls_hosts = ((tenant, host) for tenant, route in routes if route.HasField("tls") for host in route.hosts)
    return {(tenant, host) for tenant, host in tls_hosts if host.startswith("*.")}


def losing_https(store: Store, tenant: str, app: str) -> list[str]:
    """Returns the host names of other apps that have their certificate only from a wildcard of this one."""
    services_with_routes = [
        service for service in store.table(objects.Service).where(has_routes) if service.meta.tenant == tenant
    ]
    other_services = [service for service in services_with_routes if service.app != app and not service.removing]
    lost_wildcards = {host for _, host in wildcards_with_tls(services_with_routes) - wildcards_with_tls(other_services)}
    routes = [route for other in other_services for route in other.spec.http.routes]
    tls_hosts = {host for route in routes if route.HasField("tls") for host in route.hosts}
    return sorted(
        {host for route in routes for host in route.hosts if names_covering(host)[1] in lost_wildcards} - tls_hosts
    )


def has_routes(service: objects.Service) -> bool:
    return bool(service.spec.http.routes)


def _uses_ingress_ports(service: objects.Service) -> bool:
    return has_routes(service) or any(_port_conflicts({"": service.spec}))


def _page_services(store: Store) -> list[objects.Service]:
    return [
        objects.Service(
            meta=objects.Meta(id=frontend.service_id, name=frontend.service, tenant=frontend.tenant),
            app=frontend.app,
            spec=objects.ServiceSpec(http=frontend.http),
        )
        for cluster in store.table(objects.Cluster)
        for frontend in page_frontends(cluster)
    ]


def check_page_route(store: Store, route: Route) -> None:
    """Raises Refused unless the web page has its host name to itself: other content there could act as its users."""
    host = route.hosts[0]
    for other in unfiltered(store).table(objects.Service).where(has_routes):
        if any(host in other_route.hosts for other_route in other.spec.http.routes):
            raise Refused(f"{_name(store, other)} has a route for {host}; choose another name", Kind.CONFLICT)
    spec = objects.ServiceSpec(http=Http(routes=[route]))
    check_routes(store, DEFAULT_TENANT, WEB_PAGE_APP, {"ui": spec})


def check_routes(
    store: Store,
    tenant: str,
    app: str,
    specs: Specs,
    *,
    whole_app: bool = True,
    changed: Iterable[objects.Service] = (),
) -> None:
    """Checks the routes in `specs`, the app's services by name as they will be. Raises Refused.

    `changed`: services of other apps as they will be after the same transaction.
    """
    has_any_route = any(spec.http.routes for spec in specs.values())
    port_conflict = next(_port_conflicts(specs), "")
    if not has_any_route and not port_conflict:
        return
    ingress_services = [*unfiltered(store).table(objects.Service).where(_uses_ingress_ports), *_page_services(store)]
    changed_by_id = {service.meta.id: service for service in changed}
    other_services = [
        changed_by_id.get(service.meta.id, service)
        for service in ingress_services
        if not service.removing
        and not ((service.meta.tenant, service.app) == (tenant, app) and (whole_app or service.meta.name in specs))
        and not service.transition.retiring
    ]
    services_in_transition = unfiltered(store).table(objects.Service).where(in_transition)
    other_services += (
        as_published(changed_by_id.get(service.meta.id, service))
        for service in services_in_transition
        if (service.meta.tenant, service.app) != (tenant, app)
    )
    services_with_routes = [other for other in other_services if other.spec.http.routes]
    if port_conflict and services_with_routes:
        owner_text = next(
            (f"app {service.app}" for service in services_with_routes if _is_visible(store, service)), "another app"
        )
        name = next(name for name in sorted(specs) if any(_port_conflicts({name: specs[name]})))
        with refusals_at(("services", name, "ports")):
            raise Refused(
                f"{port_conflict}, which the routes of {owner_text} need; give it a route instead (x-fairway.http)",
                Kind.CONFLICT,
            )
    if not has_any_route:
        return
    with refusals_at(route_path(min(name for name in specs if specs[name].http.routes), 0)):
        for conflict in (
            message
            for other in other_services
            if other.spec.ports
            for message in _port_conflicts({_name(store, other): other.spec})
        ):
            raise Refused(
                f"routes need ports 80 and 443, but {conflict}; give it a route or another port", Kind.CONFLICT
            )
        if not any(service.spec.http.routes for service in ingress_services):
            _check_hosts(store)
    _check_names(store, tenant, app, specs, services_with_routes)


def _is_visible(store: Store, service: objects.Service) -> bool:
    return service.app == WEB_PAGE_APP or service.meta.id in caller_view(store).table(objects.Service)


def _name(store: Store, service: objects.Service) -> str:
    return f"{service.app}/{service.meta.name}" if _is_visible(store, service) else "(hidden)"


def _port_conflicts(specs: Specs) -> Iterator[str]:
    for name in sorted(specs):
        for port in specs[name].ports:
            if (port.protocol, port.published) in INGRESS_PORTS:
                yield f"service {name} publishes port {port.published}"


def _check_hosts(store: Store) -> None:
    for node in filter(serves_ingress, store.table(objects.Node)):
        for protocol, port in INGRESS_PORTS if node.state != objects.NODE_STATE_DOWN else ():
            listener = listener_at(node, (protocol, port, "")) or listener_at(node, (protocol, port, "127.0.0.1"))
            # An empty name means that the program exited during the host's scan.
            if listener is not None and listener.program not in (PROXY_PROGRAM, ""):
                raise Refused(
                    f"routes need port {port}, but {program_of(store, node, listener)} "
                    f"listens on it on {node.meta.name}; "
                    f"stop it, or leave that host out: `fairway host label {node.meta.name} {INGRESS_LABEL}=false`",
                    Kind.CONFLICT,
                )


def _check_names(store: Store, tenant: str, app: str, specs: Specs, other_services: Sequence[objects.Service]) -> None:
    owners_by_match: dict[tuple[object, ...], str] = {}
    tls_sources: dict[str, tuple[str, ...]] = {}
    https_uses: dict[str, bool] = {}
    foreign_hosts: set[str] = set()
    granted_hosts: set[str] = set()  # other tenants' host names, where one of the two tenants is isolated
    domains = Domains(store, tenant, app)
    isolated_names = isolated_tenants(store)
    for other in other_services:
        name = _name(store, other)
        for route in other.spec.http.routes:
            owners_by_match.update({(host, *match_of(route)): name for host in hosts_of(route)})
            tls_sources.update(dict.fromkeys(route.hosts if route.HasField("tls") else (), tls_source(route)))
            for host in route.hosts:
                https_conflict(https_uses, route, host)
            if other.meta.tenant != tenant:
                (foreign_hosts if isolated_names.isdisjoint((tenant, other.meta.tenant)) else granted_hosts).update(
                    hosts_of(route)
                )
    page_hosts = {
        host for other in other_services if other.app == WEB_PAGE_APP for host in other.spec.http.routes[0].hosts
    }
    covering_foreign_hosts = {name for host in foreign_hosts for name in names_covering(host)[:-1]}

    def check_host(service: str, route: Route, host: str, where: str) -> None:
        if host in page_hosts:
            raise Refused(f"{where}: {host} is the name of Fairway's web page", Kind.CONFLICT)
        domains.check(route, host, where)
        if (
            host in granted_hosts
            or host in covering_foreign_hosts
            or foreign_hosts.intersection(names_covering(host)) - {ANY_HOST}
        ):
            raise Refused(f"{where}: another tenant has routes for {host}", Kind.CONFLICT)
        if (owner := owners_by_match.setdefault((host, *match_of(route)), service)) != service:
            raise Refused(f"{where} takes the same requests for {host} as a route of {owner}", Kind.CONFLICT)
        if problem := https_conflict(https_uses, route, host):
            raise Refused(f"{where}: {problem}", Kind.CONFLICT)

    for service in sorted(specs):
        for index, route in enumerate(specs[service].http.routes):
            where = f"route {service}/{route_name(route, index)}"
            path = route_path(service, index)
            with refusals_at((*path, "tls")):
                _check_issuer(store, tenant, route, where)
            for number, host in enumerate(hosts_of(route)):
                with refusals_at((*path, "hosts", number)):
                    check_host(service, route, host, where)
                with refusals_at((*path, "tls")):
                    if route.HasField("tls") and tls_sources.get(host, tls_source(route)) != tls_source(route):
                        raise Refused(
                            f"{where}: another service has set tls for {host}; leave it out here", Kind.CONFLICT
                        )
    if len(owners_by_match) > CLUSTER_ROUTES_MAX:
        raise Refused(
            f"the cluster would have {len(owners_by_match)} routes; the limit is {CLUSTER_ROUTES_MAX}", Kind.EXHAUSTED
        )


def _check_issuer(store: Store, tenant: str, route: Route, where: str) -> None:
    name = route.tls.issuer
    if name == CLUSTER_ISSUER:
        for host in route.hosts:
            if problem := route_ca_problem(store, host):
                raise Refused(f"{where}: {problem}", Kind.NOT_POSSIBLE)
    if name in ("", CLUSTER_ISSUER):
        return
    if (isolated := isolated_tenant(store, tenant)) is not None and name not in isolated.issuers:
        hint = grant_hint(tenant, "issuer", name)
        raise Refused(f"{where}: tenant {tenant} may not use issuer {name}; {hint}", Kind.DENIED)
    issuer = store.table(Issuer).unique("name", name)
    if issuer is None and name != LETS_ENCRYPT:
        raise Refused(f"{where}: there is no issuer {name}; `fairway issuer create {name}` makes it", Kind.NOT_FOUND)
    if any(host.startswith("*") for host in route.hosts) and (issuer is None or not issuer.dns_hook):
        raise Refused(f"{where}: a wildcard certificate needs an issuer with --dns-hook", Kind.NOT_POSSIBLE)
