"""Builds Envoy's listeners for mesh calls, on the caller's host (out) and on the callee's (in). Pure.

net/firewall/mesh.py redirects both kinds of call here, and keeps the original destination. A task cannot forge its
source address, so that identifies the caller. The caller's proxy chooses a task and connects to its address, at
MESH_IN_PORT.

A `Frontend` is a service, and a member is a service in the mesh. A `transparent` member's connections are tunnelled
whole, rather than proxied as HTTP requests.
"""

from __future__ import annotations

import contextlib
import hashlib
import re
from collections.abc import Sequence

from net.model import MESH_IN_PORT, MESH_OUT_PORT
from net.proxy import routes, syntax
from net.proxy.builder import ConfigBuilder, NotAvailable
from net.proxy.clusters import ADDRESS, KEEPALIVE, addressed_task, local_task
from net.proxy.filters import choosing_tasks, filters_of, per_route, rbac_filter
from net.proxy.lingering import MAY_HAVE_LARGE_BODY, pause_filter
from net.proxy.listeners import TLS_INSPECTOR, http_chain, listener, tls_for
from net.proxy.messages import RESTORE_REFERER
from net.proxy.model import INGRESS, mesh_port, spiffe_id
from net.proxy.streamed import with_streamed
from net.proxy.syntax import Json, answer, extension, header_is
from net.proxy.table import MESH_LABEL, RouteEntry
from net.proxy.tunnels import ENDS_TUNNEL, outgoing_tunnels
from proto.http_pb2 import MeshRule
from proto.objects_pb2 import Frontend
from spec.http.paths import LEAVING
from spec.http.service import targets_of

OUT = "mesh-out"
IN = "mesh-in"
ORIGINAL_DESTINATION = extension("filters.listener.original_dst.v3.OriginalDst")
_WITH_KEEPALIVE: Json = {"tcp_keepalive": KEEPALIVE}  # without keepalives, connections of a dead peer would never end
_DENIED = {"match": routes.EVERY_PATH, **answer(403, "no network or policy allows this call\n")}
_SAVED_HEADERS = {
    syntax.SOURCE: "%DOWNSTREAM_DIRECT_REMOTE_ADDRESS_WITHOUT_PORT%",
    syntax.TARGET: "%DOWNSTREAM_LOCAL_ADDRESS_WITHOUT_PORT%",
    syntax.DEADLINE: f"%REQ({syntax.EXPECTED_TIMEOUT})%",  # Envoy removes its own headers from incoming requests
    syntax.SCHEME: "%REQ(x-forwarded-proto)%",  # Envoy adds x-forwarded-proto itself
}


def calls_of(target: Frontend) -> RouteEntry:
    """Returns the route that applies to mesh calls to `target`."""
    return RouteEntry(target, target.http.mesh.calls, MESH_LABEL)


def plan_mesh(builder: ConfigBuilder) -> tuple[list[Json], list[Json]]:
    """Returns the listeners and their route configurations."""
    members = [service for service in builder.desired.services if service.http.HasField("mesh")]
    local_members = [member for member in members if member.service_id in builder.desired.members]
    if not local_members:
        return [], []
    addresses = builder.both_families(builder.desired.tunnel_address)
    tunnels, chain_matcher = outgoing_tunnels(builder, local_members, members)
    extra_fields: Json = {
        "default_filter_chain": service_call_chain(builder, OUT),
        "listener_filters": [ORIGINAL_DESTINATION],
        **chain_matcher,
        **_WITH_KEEPALIVE,
    }
    listeners = [listener(OUT, addresses, MESH_OUT_PORT, tunnels, **extra_fields)]
    outgoing_hosts = [
        host for target in members if mesh_port(target) for host in _outgoing_hosts(builder, local_members, target)
    ]
    tables = [_table(OUT, outgoing_hosts)]
    chain = service_call_chain(
        builder, IN, forward_client_cert_details="SANITIZE_SET", set_current_client_cert_details={"uri": True}
    )
    any_member = {"prefix": spiffe_id(builder.desired.cluster_id, None).removesuffix(INGRESS)}
    chains = []
    incoming_hosts = []
    for target in filter(mesh_port, local_members):
        with contextlib.suppress(NotAvailable):
            context = builder.mutual_tls(target, any_member)
            chains.append(chain | tls_for(target.service_id, context, require_client_certificate=True))
            incoming_hosts.append(_incoming_host(builder, members, target))
    if chains:
        listeners.append(
            listener(
                IN,
                addresses[:1],
                MESH_IN_PORT,
                chains,
                listener_filters=[ORIGINAL_DESTINATION, TLS_INSPECTOR],
                **_WITH_KEEPALIVE,
            )
        )
        tables.append(_table(IN, incoming_hosts))
    return listeners, tables


def service_call_chain(
    builder: ConfigBuilder, table: str, host: str = "", shared_filters: Sequence[Json] = (), **extra_fields: object
) -> Json:
    """Returns a chain for calls between services.

    All calls use the virtual host `host`, which defaults to the called address.
    """
    saved_headers = {
        syntax.EXPECTED_TIMEOUT: f"%REQ({syntax.DEADLINE})%",
        "x-forwarded-proto": f"%REQ({syntax.SCHEME})%",
    }
    restore_filter = syntax.header_mutation_filter(*syntax.header_replacements(saved_headers), RESTORE_REFERER)
    early = syntax.header_replacements(_SAVED_HEADERS | ({syntax.TARGET: host} if host else {}))
    return http_chain(builder, table, [*shared_filters, restore_filter], early, **extra_fields)


def host_name_for(*parts: str) -> str:
    """Returns a synthetic virtual host name that is unique to `parts`."""
    return hashlib.sha256("/".join(parts).encode()).hexdigest()[:32]


def _table(name: str, hosts: Sequence[Json]) -> Json:
    """Returns a route table without duplicate addresses, which Envoy would reject. A reused VIP can cause them."""
    seen_domains: set[str] = set()
    for host in hosts:
        host["domains"] = [domain for domain in host["domains"] if domain not in seen_domains]
        seen_domains.update(host["domains"])
    return routes.route_configuration(name, [host for host in hosts if host["domains"]], vhost_header=syntax.TARGET)


def _outgoing_hosts(builder: ConfigBuilder, local_members: Sequence[Frontend], target: Frontend) -> list[Json]:
    vip_routes = []
    task_routes = []
    for caller in local_members:
        if builder.desired.reaches(caller, target):
            sources = header_is(syntax.SOURCE, builder.both_families(*builder.desired.members[caller.service_id]))
            route = {
                "match": {**routes.EVERY_PATH, "headers": [sources]},
                **routes.route_handling(builder, calls_of(target), caller),
            }
            vip_routes.append(route)
            if "route" in route:
                route = route | {"route": route["route"] | {"cluster": addressed_task(builder, target, caller)}}
                route |= filters_of(builder, calls_of(target), [target], choosing_tasks(syntax.TARGET, ADDRESS))
            task_routes.append(route)
    tasks = sorted(endpoint.address for endpoint in builder.desired.endpoints.get(target.service_id, ()))
    return [
        {"domains": builder.both_families(*filter(None, [target.vip])), "routes": [*vip_routes, _DENIED]},
        {"domains": builder.both_families(*tasks) if task_routes else [], "routes": [*task_routes, _DENIED]},
    ]


def _incoming_host(builder: ConfigBuilder, members: Sequence[Frontend], target: Frontend) -> Json:
    """Returns a member's virtual host. It rechecks networks and policies, since the caller's host is not trusted."""
    mesh = target.http.mesh
    reachable_from = [member for member in members if builder.desired.reaches(member, target)]
    callers_by_rule: list[tuple[MeshRule, Sequence[Frontend | None]]] = [(MeshRule(), reachable_from)]
    if mesh.restricted or mesh.allow:
        callers_by_rule = [
            (rule, [member for member in reachable_from if _is_named(rule, member, target)]) for rule in mesh.allow
        ]
    # Gateways for other regions use the ingress's identity.
    if _is_routed_to(builder, target) or target.http.port in target.export.ports:
        callers_by_rule.append((MeshRule(), [None]))
    guard = rbac_filter([_policy(builder, rule, callers) for rule, callers in callers_by_rule if callers])
    # The caller's proxy enforces the timeouts.
    forward = {"cluster": local_task(builder, target), "timeout": "0s", "idle_timeout": "0s"}
    route = {"match": routes.EVERY_PATH, "route": forward, **per_route([guard])}
    tunnel = route | {"match": {"connect_matcher": {}}, "route": forward | ENDS_TUNNEL}
    member_routes = with_streamed(builder, route)
    if not target.http.http2:
        upload = {
            "match": routes.EVERY_PATH | {"headers": [MAY_HAVE_LARGE_BODY]},
            **per_route([pause_filter(builder), guard]),
        }
        member_routes = with_streamed(builder, route | upload) + member_routes
    return {
        "domains": builder.desired.members[target.service_id],
        "routes": [*member_routes, tunnel] if mesh.transparent else member_routes,
    }


def _is_named(rule: MeshRule, caller: Frontend, target: Frontend) -> bool:
    for name in rule.callers:
        name_parts = name.split("/")
        tenant, app, service = [target.tenant, target.app][: 3 - len(name_parts)] + name_parts
        if (tenant, app) == (caller.tenant, caller.app) and service in ("*", caller.service):
            return True
    return False


def _is_routed_to(builder: ConfigBuilder, target: Frontend) -> bool:
    return any(
        name == target.service and port in (0, target.http.port)
        for service in builder.desired.services
        if (service.tenant, service.app) == (target.tenant, target.app)
        for route in service.http.routes
        for _, name, port in targets_of(route, service.service)
    )


def _policy(builder: ConfigBuilder, rule: MeshRule, callers: Sequence[Frontend | None]) -> Json:
    conditions: list[Json] = [{"any": True}]
    if rule.methods:
        conditions.append({"header": header_is(":method", rule.methods)})
    if rule.paths and "/" not in rule.paths:
        path_rules = [
            {"url_path": {"path": syntax.pattern(f"{re.escape(path.rstrip('/'))}(/.*)?")}} for path in rule.paths
        ]
        conditions += [  # LEAVING matches the paths that can escape their prefix, as with "/../"
            {"or_rules": {"rules": path_rules}},
            {"not_rule": {"header": {"name": ":path", "string_match": syntax.pattern(LEAVING)}}},
        ]
    names = [spiffe_id(builder.desired.cluster_id, caller) for caller in callers]
    return {
        "permissions": [{"and_rules": {"rules": conditions}}],
        "principals": [{"authenticated": {"principal_name": {"exact": name}}} for name in names],
    }
