"""The addresses that the leader must not connect to when it pulls for a limited caller. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from daemon.state.cluster_networks import ClusterNetworks
from daemon.state.tenants import isolated_tenant
from proto import objects_pb2 as objects
from proto.rules.addresses import METADATA_SERVICES, address_in
from raft.store import Store
from spec.registries import admin_settings


class InternalAddresses:
    """The cluster's networks, except for the registries that an admin has named."""

    def __init__(self, store: Store, tenant: str) -> None:
        """`store`: the whole one."""
        self._listed = {name.partition("/")[0].lower() for name in _listed(store, tenant)}
        self._networks = ClusterNetworks(store)

    def may_connect(self, host: str, port: int, address: str) -> bool:
        """`host` is what a URL names, and `address` what that resolves to."""
        found = address_in(address)
        if found is None or str(found) in METADATA_SERVICES:
            return False
        name = f"[{host}]".lower() if ":" in host else host.lower()
        if f"{name}:{port}" in self._listed or (port in (80, 443) and name in self._listed):
            return True
        return address not in self._networks


def _listed(store: Store, tenant: str) -> Iterator[str]:
    """The registries that an admin has named. A login does not count, since developers make those."""
    for registry in store.table(objects.Registry):
        if registry.meta.tenant in ("", tenant) and any(admin_settings(registry)):
            yield registry.meta.name
            yield from registry.mirrors
    if stored := isolated_tenant(store, tenant):
        yield from stored.registries
