"""Warns when an app begins to use another app's secret, config, volume or network. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any

from daemon.state.files import format_file_kind
from daemon.state.tasks.services import external_name
from daemon.state.tenants import grants_in
from proto import control_pb2 as control
from proto import objects_pb2 as objects
from proto.rules.roles import covers_app
from raft.store import Store
from spec.http.files import all_files


def foreign_name_warnings(store: Store, tenant: str, app: control.AppSpec) -> Iterator[str]:
    """Yields the warnings for an app whose external networks, volumes, secrets and configs are resolved."""
    if externals := set(_external_objects(store, app.services.values())):
        before = store.table(objects.Service).by("app", (tenant, app.name))
        externals.difference_update(_external_objects(store, (service.spec for service in before)))
    for kind_name, name, owner in sorted(externals):
        is_prefixed_with_owner = name.startswith(f"{owner}_") and not name.startswith(f"{app.name}_")
        if owner in ("", app.name) or is_prefixed_with_owner:
            continue
        if kind_name in ("secret", "config") or _has_own_grant(store, tenant, owner):
            yield f"the external {kind_name} {name} belongs to app {owner}, so whoever deploys that app controls it"


def _external_objects(store: Store, specs: Iterable[objects.ServiceSpec]) -> Iterator[tuple[str, str, str]]:
    """Yields the kind, name and app of each secret, config, external volume and external network in use."""
    for spec in specs:
        for file in filter(None, (store.get(objects.TaskFile, file.file_id) for file in all_files(spec))):
            yield format_file_kind(file.kind), file.meta.name, file.app
        kinds: Any = (objects.Volume, spec.external_volumes), (objects.Network, spec.external_networks)
        for kind, ids in kinds:
            for stored in filter(None, (store.get(kind, object_id) for object_id in ids.values())):
                yield kind.__name__.lower(), external_name(stored), stored.app


def _has_own_grant(store: Store, tenant: str, app: str) -> bool:
    """Returns whether some account has a role that is limited to apps, and covers this one."""
    grants = (grant for account_grants in grants_in(store) for grant in account_grants)
    return any(grant.app and grant.tenant == tenant and covers_app(grant.app, app) for grant in grants)
