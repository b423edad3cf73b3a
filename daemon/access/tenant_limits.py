"""Refuses a change that goes beyond what its tenant or its app is granted. Pure; raises Refused.

A service or volume may keep what it already has, so that withdrawing a grant blocks no unrelated deploy.

A tenant's grants are the resources that an admin lets it use, such as storage pools and priorities. An isolated tenant
is one that an admin has separated from the others with `fairway tenant create`.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

from daemon.access.admission import Access
from daemon.access.grant_limits import check_grant_limits
from daemon.access.privileged_services import check_privileged_changes
from daemon.access.views import may_use
from daemon.node.errors import Kind, Refused
from daemon.state.tenants import grant_hint, tenant_of
from daemon.state.usage import check_quota
from daemon.state.withdrawn_uses import references, use_name
from proto import objects_pb2 as objects
from proto.storage_pb2 import Storage
from raft.schema import Owner, owner_of
from raft.store import Change, Store
from spec.formatting import duration_text
from spec.tenants import drain_wait_ms
from spec.volumes.storage import BLOCK, DEFAULT_POOL, full_name


def check_tenant_limits(store: Store, access: Access, changes: Sequence[Change]) -> None:
    """Checks changes against the unfiltered `store`.

    A tenant's grants limit everybody if it is isolated, and otherwise only non-admins.
    """
    by_tenant: dict[str, list[Change]] = {}
    for change in changes:
        stored = change.after or change.before
        if stored is not None and owner_of(stored) is Owner.TENANT:
            by_tenant.setdefault(tenant_of(stored), []).append(change)
    is_non_admin = not access.rights.is_admin
    for name, tenant_changes in by_tenant.items():
        tenant = store.table(objects.Tenant).unique("name", name)
        check_grant_limits(store, access, name, tenant_changes)
        if tenant is None or any(
            isinstance(change.after or change.before, objects.Tenant) for change in tenant_changes
        ):
            continue
        if is_non_admin:
            _check_references(store, access, tenant_changes)
            check_privileged_changes(store, access.rights, tenant_changes)
        if is_non_admin or tenant.isolated:
            for change in tenant_changes:
                for problem in _beyond_grants(tenant, change.before, change.after):
                    raise Refused(problem, Kind.DENIED)
        check_quota(store, tenant, tenant_changes)


def _beyond_grants(tenant: objects.Tenant, before: Any, after: Any) -> Iterator[str]:
    if isinstance(after, objects.Service):
        name = f"service {after.app}/{after.meta.name}"
        problems = _service_problems
    elif isinstance(after, objects.Volume):
        name = f"volume {full_name(after)}"
        problems = _volume_problems
    else:
        return
    existing_problems = set(problems(tenant, before)) if before is not None else ()
    yield from (f"{name} {problem}" for problem in problems(tenant, after) if problem not in existing_problems)


def _service_problems(tenant: objects.Tenant, service: Any, /) -> Iterator[str]:
    name = tenant.meta.name
    spec = service.spec
    if (priority := spec.precedence.priority) > max(tenant.priority_max, 0):
        hint = grant_hint(name, "max-priority", priority)
        yield f"has priority {priority}, and tenant {name} may have {tenant.priority_max} at most; {hint}"
    if tenant.isolated and spec.container.stop_grace_ms > drain_wait_ms(tenant):
        grace = duration_text(spec.container.stop_grace_ms)
        hint = grant_hint(name, "max-drain-wait", f"{-(-spec.container.stop_grace_ms // 1000)}s")
        yield f"has a stop_grace_period of {grace}, which would hold up a drain; {hint}"


def _volume_problems(tenant: objects.Tenant, volume: Any, /) -> Iterator[str]:
    for storage in (volume.storage, volume.conversion.storage):
        for description, option, value in _needed_grants(tenant, storage):
            hint = grant_hint(tenant.meta.name, option, value)
            yield f"needs {description}, which tenant {tenant.meta.name} may not use; {hint}"
        if not tenant.isolated and not storage.pool and (storage.classes or storage.driver == BLOCK):
            yield "must name its pool, since you are not an admin of the cluster"


def _needed_grants(tenant: objects.Tenant, storage: Storage) -> Iterator[tuple[str, str, str]]:
    """Yields each grant missing for the storage: a description, the option of `fairway tenant update`, its value."""
    if storage.pool not in ("", DEFAULT_POOL, *tenant.pools):
        yield f"the pool {storage.pool}", "pool", storage.pool
    if storage.plugin not in ("", *tenant.csi_plugins):
        yield f"the CSI driver {storage.plugin}", "csi-plugin", storage.plugin
    for key, value in sorted(storage.parameters.items()):
        if {key, f"{key}={value}"}.isdisjoint(tenant.csi_parameters):
            yield f"that value of the CSI parameter {key}", "csi-parameter", key


def _check_references(store: Store, access: Access, changes: Sequence[Change]) -> None:
    """Checks the secrets, configs, volumes and networks that services use.

    Each must belong to the service's app, be named in the caller's grant, or already be in use by the app. A use
    that was taken out of the grant keeps only its present version. A name that has another owner now is a new use.
    """
    written_objects = {change.id: change.after for change in changes if change.after is not None}
    names_in_use: dict[str, set[tuple[str, str] | str]] = {}  # by app: names with their owners, and ids
    withdrawn = {use for grant in access.rights.grants for use in grant.withdrawn_uses}

    def used_by(service: objects.Service) -> list[Any]:
        referenced_objects = (
            written_objects.get(key) or store.get(kind, key) for kind, key in references(service.spec)
        )
        return [stored for stored in referenced_objects if stored is not None]

    for service in written_objects.values():
        if isinstance(service, objects.Service) and not service.removing:
            tenant = service.meta.tenant
            for stored in used_by(service):
                if tenant_of(stored) == tenant and may_use(access, stored):
                    continue
                if service.app not in names_in_use:
                    deployed_services = store.table(objects.Service).by("app", (tenant, service.app))
                    names_in_use[service.app] = {
                        name
                        for service in deployed_services
                        if not service.removing
                        for used in used_by(service)
                        for name in ((use_name(used), used.app), used.meta.id)
                    }
                name = use_name(stored)
                in_use = names_in_use[service.app]
                if stored.meta.id not in in_use and (name in withdrawn or (name, stored.app) not in in_use):
                    raise _not_granted(access, service, name)


def _not_granted(access: Access, service: objects.Service, used_name: str) -> Refused:
    command = access.rights.grant_command(access.verb, service.meta.tenant, service.app)
    return Refused(
        f"service {service.meta.name} uses {used_name.replace('/', ' ', 1)}, which is not of app {service.app} and not "
        f"granted to {access.rights.actor}; an admin grants it with `{command} --use {used_name}`",
        Kind.DENIED,
    )
