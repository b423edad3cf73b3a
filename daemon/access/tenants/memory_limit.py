"""Gives a new tenant a default memory limit in a strict cluster, and warns if it has none. Pure.

A strict cluster is one with tighter security defaults.
"""

from __future__ import annotations

from collections.abc import Container

from daemon.access.tenants.conflicts import hosts_for
from daemon.state.quota import MIB, amount_text
from proto import objects_pb2 as objects
from raft.store import Store
from spec.resources import MEMORY_BYTES_MIN
from spec.tenants import STRICT_MEMORY_BYTES_MIN, STRICT_TASK_MEMORY_BYTES


def limit_memory(store: Store, tenant: objects.Tenant, cleared: Container[str], has_services: bool) -> list[str]:
    """Sets the limits in place, and returns messages for the admin.

    `cleared` names the settings that the admin has set, even if to `none`. A tenant that has services gets no
    default, since their next deploy could run out of memory.
    """
    name = tenant.meta.name
    quota = tenant.quota
    notes = []
    if not has_services and any(cluster.strict for cluster in store.table(objects.Cluster)):
        options = []
        if not quota.HasField("memory_limit_bytes") and "quota.memory_limit_bytes" not in cleared:
            half_of_hosts_bytes = (
                sum(node.description.memory_bytes for node in hosts_for(store, tenant)) // 2 // MIB * MIB
            )
            lower_bounds = (STRICT_MEMORY_BYTES_MIN, quota.memory_reserved_bytes, tenant.memory_limit_default_bytes)
            quota.memory_limit_bytes = max(half_of_hosts_bytes, *lower_bounds)
            options.append(f"--memory-limit {_size(quota.memory_limit_bytes)}")
        has_default = tenant.memory_limit_default_bytes or "memory_limit_default_bytes" in cleared
        if quota.memory_limit_bytes >= MEMORY_BYTES_MIN and not has_default:
            tenant.memory_limit_default_bytes = min(STRICT_TASK_MEMORY_BYTES, quota.memory_limit_bytes)
            options.append(f"--default-memory {_size(tenant.memory_limit_default_bytes)}")
        if options:
            notes.append(
                f"the cluster is strict, so tenant {name} gets {' and '.join(options)}; "
                f"`fairway tenant update {name}` changes that"
            )
    if not quota.HasField("memory_limit_bytes"):
        notes.append(
            f"tenant {name} has no memory limit, so its tasks can take all memory of their hosts; set one with "
            f"`fairway tenant update {name} --memory-limit SIZE --default-memory SIZE`"
        )
    return notes


def _size(size_bytes: int) -> str:
    return amount_text("memory_limit_bytes", size_bytes)
