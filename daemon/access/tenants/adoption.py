"""Isolates a tenant that already has apps, and grants it what they use so that none of them stops. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import replace

from daemon.access.tenants.target_grants import usable_targets
from daemon.state.permissions import (
    LOG_RECEIVER,
    MOUNT,
    TENANT_SCOPE,
    HostAccess,
    Requester,
    permissions_of,
    permitted_as,
    reachable_access,
    refused_on,
)
from daemon.state.task_spec import spec_of
from daemon.state.tasks import alive
from daemon.state.usage import Holdings
from daemon.workloads.deploy.implied_permissions import deployed_specs, implied_asks
from proto import objects_pb2 as objects
from proto.objects_pb2 import Permission
from proto.rules.addresses import address_in
from proto.rules.log_receivers import receiver_of
from raft.store import Store
from spec.http.matching import is_within
from spec.http.routes import CLUSTER_ISSUER
from spec.http.service import ANY_HOST, hosts_of
from spec.tenants import TENANT, port_range
from spec.volumes.storage import DEFAULT_POOL, reservations
from spec.words import plural


def grant_what_is_used(store: Store, tenant: objects.Tenant) -> Iterator[str]:
    """Adds grants to `tenant` in place, and yields messages about what changes for it."""
    name, held = tenant.meta.name, Holdings(store, tenant.meta.name)
    services, volumes = held.all(objects.Service), held.all(objects.Volume)
    specs = [service.spec for service in services]
    routes = [route for spec in specs for route in spec.http.routes]
    hosts = sorted({host for route in routes for host in hosts_of(route)}, key=lambda host: (len(host), host))
    ports = {port.published for spec in specs for port in spec.ports if port.published}
    backed_up_to = {name for each in volumes for name in (each.backup.target, each.backup_status.good.snapshot.target)}
    used = {
        "domains": [
            host.removeprefix("*.") for host in hosts if host != ANY_HOST and not _covered(host, tenant.domains)
        ],
        "port_ranges": [
            str(port) for port in sorted(ports) if all(port not in port_range(r) for r in tenant.port_ranges)
        ],
        "addresses": [_cidr(address) for spec in specs for address in spec.floating_addresses],
        "issuers": [route.tls.issuer for route in routes if route.tls.issuer not in ("", CLUSTER_ISSUER)],
        "pools": [pool for each in volumes for pool in _pools(each) if pool not in ("", DEFAULT_POOL)],
        "backup_targets": [each for each in usable_targets(store, name) if each in backed_up_to],
        "csi_plugins": [each.storage.plugin for each in volumes if each.storage.plugin],
        "csi_parameters": [
            f"{key}={value}" for each in volumes for key, value in sorted(each.storage.parameters.items())
        ],
    }
    yield (
        f"its {plural(len(held.all(objects.App)), 'app')} can be reached only with `--tenant {name}` or "
        "FAIRWAY_TENANT; running tasks stay"
    )
    yield "its tasks and those of other tenants reach each other only where policies of both sides allow it"
    yield "it is strict: every limit of `fairway allow` is on, and only permissions that name it count"
    yield f"its networks, services, routes and secrets get a quota; see `fairway tenant show {name}`"
    yield "it gets its own copies of the images that it uses; registry logins are not copied"
    for field in TENANT.fields:
        if new := [
            each for each in dict.fromkeys(used.get(field.target, ())) if each not in getattr(tenant, field.target)
        ]:
            getattr(tenant, field.target).extend(new)
            yield f"it is granted what it uses: {' '.join(f'--{field.key} {each}' for each in new)}"
    if (priority := max((spec.precedence.priority for spec in specs), default=0)) > 0 and not tenant.priority_max:
        tenant.priority_max = priority
        yield f"it is granted what it uses: --max-priority {priority}"
    if ANY_HOST in hosts:
        yield "its routes without hosts need hosts at the next deploy"


def permissions_to_keep(store: Store, tenant: objects.Tenant) -> list[Permission]:
    """Returns admin-only permissions for what the tenant's services use but would lose: by its isolation, if `tenant`
    is isolated, and else in a strict cluster."""
    held, permissions, nodes = Holdings(store, tenant.meta.name), permissions_of(store), list(store.table(objects.Node))
    running = [(each.app, each.meta.name, each.spec) for each in held.all(objects.Service)]
    running += [(each.app, each.service, spec_of(each)) for each in held.all(objects.Task) if alive(each)]
    asked: dict[tuple[Requester, HostAccess], None] = {}
    for app, service, spec in running:
        asker = Requester(tenant.meta.name, app, permitted_as(service, spec))
        implied = implied_asks(store, tenant if tenant.isolated else None, spec, deployed_specs(store, asker))
        if not tenant.isolated:
            implied.extend(_named_log_receiver(spec))
        asked.update(dict.fromkeys((asker, ask) for ask in (*reachable_access(spec.container), *implied)))
    found = []
    for asker, ask in asked:
        allowing = [node for node in nodes if not refused_on(node, [ask], asker, permissions)]
        later = replace(asker, scope=TENANT_SCOPE) if tenant.isolated else replace(asker, strict=True)
        if any(refused_on(node, [ask], later, permissions) for node in allowing):
            kept = Permission(kind=ask.kind, value=ask.value, tenant=asker.tenant, app=asker.app, service=asker.service)
            kept.read_only = ask.kind == MOUNT and not ask.writable
            for node_id in [""] if len(allowing) == len(nodes) else [node.meta.id for node in allowing]:
                found.append(Permission(node_id=node_id))
                found[-1].MergeFrom(kept)
    return found


def _named_log_receiver(spec: objects.ServiceSpec) -> Iterator[HostAccess]:
    """Yields a log receiver that is given by a name, since that may resolve to the task's host."""
    receiver = receiver_of(spec.container.logging)
    if receiver is not None and receiver.host and address_in(receiver.host) is None:
        yield HostAccess(LOG_RECEIVER, str(receiver))


def _covered(host: str, domains: Iterable[str]) -> bool:
    return any(is_within(host, domain) for domain in domains)


def _cidr(address: str) -> str:
    return f"{address}/{128 if ':' in address else 32}"


def _pools(volume: objects.Volume) -> list[str]:
    return [volume.storage.pool, *(pool for _, pool in reservations(volume))]
