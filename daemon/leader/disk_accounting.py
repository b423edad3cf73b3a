"""Stores how much disk space isolated tenants use on each host, for `fairway quota` and for hosts to enforce quotas.

`written_bytes` is the space that a tenant occupies outside fixed-size volumes, and `sized_bytes` the space of those.
"""

from __future__ import annotations

from collections.abc import Mapping

from daemon.leader.context import VoterContext
from daemon.leader.loops import Loop, changes_to
from daemon.state.draft import Draft
from daemon.state.usage import TenantObjects, sized_bytes
from proto import objects_pb2 as objects
from proto.disk_pb2 import TenantDiskUse
from proto.process import ticker
from raft.store import Store
from raft.transaction import PLAN_BYTES_MAX


def accounting_loop(voter: VoterContext) -> Loop:
    async def work() -> None:
        term = voter.leading()
        await term.writer.commit(lambda draft: plan_disk_use(draft, term.sessions.written))

    return Loop(
        "disk use of tenants", ticker.IDLE_INTERVAL_S, work, changes_to("tenants"), settle_s=0.25, needed=_has_isolated
    )


def plan_disk_use(draft: Draft, reported: Mapping[str, Mapping[str, int]]) -> None:
    """Stores `reported`, each tenant's bytes by node id. Hosts that are not in it keep their stored figures."""
    nodes = draft.store.table(objects.Node)
    tenant_objects = TenantObjects(draft.store, "")
    by_tenant: dict[str, dict[str, int]] = {}
    for node_id, amounts in reported.items():
        for name, amount in amounts.items():
            by_tenant.setdefault(name, {})[node_id] = amount
    for tenant in draft.store.table(objects.Tenant).where(_is_isolated):
        name = tenant.meta.name
        stored_bytes = tenant.disk_use.written_bytes
        bytes_by_node = {
            node_id: stored_bytes[node_id] for node_id in stored_bytes if node_id not in reported
        } | by_tenant.get(name, {})
        disk_use = TenantDiskUse(
            written_bytes={
                node_id: amount for node_id, amount in bytes_by_node.items() if node_id in nodes and amount > 0
            },
            sized_bytes=sized_bytes(tenant_objects.of(name)) if tenant.quota.HasField("disk_bytes") else 0,
        )
        if disk_use != tenant.disk_use and draft.size_bytes < PLAN_BYTES_MAX:
            updated_tenant = draft.edit(tenant)
            updated_tenant.disk_use.CopyFrom(disk_use)


def _is_isolated(tenant: objects.Tenant) -> bool:
    return tenant.isolated


def _has_isolated(store: Store) -> bool:
    return bool(store.table(objects.Tenant).where(_is_isolated))
