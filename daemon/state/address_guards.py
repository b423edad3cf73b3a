"""Decides which addresses the leader may contact for webhooks and JWT keys."""

from __future__ import annotations

from daemon.state import permissions
from daemon.state.webhooks import INSIDE, tenant_host_problem
from proto.process.own_addresses import reaches_this_host
from raft.store import Store
from spec.webhooks import address_problem, origin_of


def refusal(store: Store, url: str, address: str) -> str:
    """Returns why the leader may not contact `address`, the URL's resolved host; empty if it may. Raises OSError."""
    if problem := address_problem(address):
        return problem
    if not permissions.is_strict(store) or not reaches_this_host(address):
        return ""
    ask = permissions.HostAccess(permissions.LOG_RECEIVER, origin_of(url))
    if permissions.refused([ask], permissions.Requester("", "", ""), "", None, permissions.permissions_of(store)):
        return f"{address} belongs to the leader; allow it with `fairway allow log-receiver {ask.value}`"
    return ""


def tenant_refusal(store: Store, address: str) -> str:
    """Returns why a tenant's webhook may not contact the address; empty if it may. Raises OSError."""
    return tenant_host_problem(store, address) or (INSIDE.format(address) if reaches_this_host(address) else "")
