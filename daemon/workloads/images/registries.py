"""Stores registry settings, and derives the sources of a pull from them. Pure: passwords arrive already encrypted."""

from __future__ import annotations

from collections.abc import Callable
from copy import deepcopy

from daemon.node.errors import Kind, Refused
from daemon.state.draft import Draft
from daemon.state.images import tenant_scope
from proto import control_pb2 as control
from proto import objects_pb2 as objects
from proto.rules.levels import ACCESS_LEVEL, DATA_LEVEL
from raft.schema import without_secrets
from raft.store import Store
from runtime.registry.address import Endpoint, ImageName, Source
from spec.registries import admin_settings, check_update, parse_mirror, registry_name

REGISTRIES_MAX = 200  # per tenant

OpenPassword = Callable[[objects.Registry], str]  # decrypts a registry's password


def checked_name(text: str) -> str:
    """Returns the registry's name as host[:port]. Raises Refused."""
    try:
        return registry_name(text)
    except ValueError as error:
        raise Refused(str(error)) from error


def find_registry(store: Store, tenant: str, name: str) -> objects.Registry | None:
    """Returns a tenant's settings for a registry. Tenants that are not isolated share theirs."""
    owner = tenant_scope(store, tenant).tenant
    return store.table(objects.Registry).unique("name", (owner, name) if owner else name)


def settings_for(store: Store, tenant: str, name: str) -> objects.Registry:
    """Returns the effective settings for a tenant's pulls.

    `store` must be the whole store, not a caller's restricted view.
    """
    settings = find_registry(store, tenant, name) or objects.Registry(meta=objects.Meta(name=name))
    return with_cluster_settings(store, settings)


def with_cluster_settings(store: Store, settings: objects.Registry) -> objects.Registry:
    """Fills in the cluster's connection settings where an admin set none for the tenant. A login is never inherited."""
    shared = store.table(objects.Registry).unique("name", settings.meta.name)
    if shared is None or shared.meta.id == settings.meta.id:
        return settings
    merged = deepcopy(settings)
    merged.insecure = settings.insecure or shared.insecure
    merged.ca_pem = settings.ca_pem or shared.ca_pem
    merged.mirrors[:] = settings.mirrors or shared.mirrors
    return merged


def updated(
    existing: objects.Registry | None, request: control.UpdateRegistryRequest, sealed: bytes
) -> objects.Registry:
    """Returns the registry with the request applied. `sealed` is the login's encrypted password. Raises Refused."""
    try:
        check_update(request)
    except ValueError as error:
        raise Refused(str(error)) from error
    after = objects.Registry()
    if existing is not None:
        after.CopyFrom(existing)
    after.meta.name = checked_name(request.registry)
    after.meta.format = 1
    if request.HasField("insecure"):
        after.insecure = request.insecure
    if request.HasField("allow_internal"):
        after.allow_internal = request.allow_internal
    if request.HasField("ca_pem"):
        after.ca_pem = request.ca_pem
    if request.HasField("mirrors"):
        after.mirrors[:] = ["/".join(filter(None, parse_mirror(mirror))) for mirror in request.mirrors.mirrors]
    if request.logout:
        if not (after.user or after.credential_helper):
            raise Refused(f"there are no credentials for registry {after.meta.name}", Kind.NOT_POSSIBLE)
        after.user = ""
        after.sealed_password = b""
        after.credential_helper = ""
    if request.HasField("credential_helper"):
        after.credential_helper = request.credential_helper
    if request.credential_helper:
        after.user = ""
        after.sealed_password = b""
    if request.HasField("login"):
        after.user = request.login.user
        after.sealed_password = sealed
        after.credential_helper = ""
    return after


def plan_update(draft: Draft, tenant: str, request: control.UpdateRegistryRequest, sealed: bytes) -> objects.Registry:
    """Updates a registry's settings, and deletes an entry that becomes empty. Raises Refused."""
    existing = find_registry(draft.store, tenant, checked_name(request.registry))
    after = updated(existing, request, sealed)
    after.meta.tenant = tenant_scope(draft.store, tenant).tenant
    is_empty = not (after.user or any(admin_settings(after)))
    if after.credential_helper:
        draft.require_feature_level(DATA_LEVEL)  # an older leader would pull without it
    if after.meta.tenant or after.allow_internal:
        draft.require_feature_level(ACCESS_LEVEL)
    if existing is None and is_empty:
        return after
    if existing is None:
        if (
            sum(registry.meta.tenant == after.meta.tenant for registry in draft.store.table(objects.Registry))
            >= REGISTRIES_MAX
        ):
            raise Refused(f"there are {REGISTRIES_MAX} registries already", Kind.EXHAUSTED)
        after.meta.id = draft.new_id()
        draft.create(after)
    elif is_empty:
        draft.delete(existing)
    elif after != existing:
        draft.update(after)
    return without_secrets(after)


def plan_removal(draft: Draft, tenant: str, text: str) -> None:
    """Deletes a registry's settings. Raises Refused."""
    existing = find_registry(draft.store, tenant, checked_name(text))
    if existing is None:
        raise Refused(f"there are no settings for registry {text}; `fairway registry ls` lists them", Kind.NOT_FOUND)
    draft.delete(existing)


def endpoint(registry: objects.Registry, open_password: OpenPassword) -> Endpoint:
    """Returns the connection settings of a registry. Raises Refused if its password cannot be decrypted."""
    password = open_password(registry) if registry.user else ""
    name = registry.meta.name
    return Endpoint(name, registry.insecure, registry.ca_pem, registry.user, password, registry.credential_helper)


def sources(store: Store, tenant: str, image: ImageName, open_password: OpenPassword) -> list[Source]:
    """Returns where to pull an image from: its registry's mirrors, then the registry. Raises Refused."""
    settings = settings_for(store, tenant, image.registry)
    pull_sources = []
    for mirror in settings.mirrors:
        host, path = parse_mirror(mirror)
        repository = f"{path}/{image.repository}" if path else image.repository
        pull_sources.append(Source(endpoint(settings_for(store, tenant, host), open_password), repository))
    pull_sources.append(Source(endpoint(settings, open_password), image.repository))
    return pull_sources
