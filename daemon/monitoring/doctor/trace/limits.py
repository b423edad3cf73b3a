"""Restricts what `fairway network trace` may probe and reveal for a caller without cluster-wide access. Pure.

`sees_hosts` is true for a caller with such access.
"""

from __future__ import annotations

from copy import deepcopy
from dataclasses import replace

from daemon.monitoring.doctor.trace.ends import EXPORT, HOST, OUTSIDE, UNASSIGNED, Source, Target, find_target
from daemon.network.policies.evaluation import hidden_address
from daemon.node.errors import Kind, Refused
from daemon.state.tenants import isolated_tenants
from proto.doctor_pb2 import PathObservation
from raft.store import Store
from raft.view import unfiltered

_NEEDS_CLUSTER = "needs a grant for the whole cluster; `fairway network policy test` checks it without sending packets"


def check_source(source: Source, sees_hosts: bool) -> None:
    """Raises Refused if a restricted caller traces from a host, since hosts reach every task."""
    if source.task is None and not sees_hosts:
        raise Refused(f"a trace from a host {_NEEDS_CLUSTER}", Kind.DENIED)


def checked_target(store: Store, source: Source, target: Target, sees_hosts: bool) -> Target:
    """Returns the target to trace. Raises Refused, before any packet is sent, if the caller may not probe it."""
    if target.kind in (HOST, OUTSIDE, EXPORT) and not sees_hosts:
        raise Refused(f"a trace to a host or an external address {_NEEDS_CLUSTER}", Kind.DENIED)
    if target.kind == UNASSIGNED:
        address = target.addresses[0]
        if not sees_hosts or find_target(unfiltered(store), address, source, 0, target.protocol).kind != UNASSIGNED:
            raise hidden_address(address)
    if source.task is None and target.service is not None and target.service.meta.tenant in isolated_tenants(store):
        return replace(target, name="")  # on a host, an isolated tenant's names do not resolve
    return target


def without_details(observation: PathObservation | str) -> PathObservation | str:
    """Redacts a host's packet rules and network repairs, which name all tenants' networks, policies and addresses."""
    if isinstance(observation, str):
        return observation
    public = deepcopy(observation)
    del public.differences[:], public.recent_drift[:]
    for details in (public.broken_rules, public.vip_differences, public.other_filters):
        details[:] = ["(an admin sees the details)"] if details else []
    return public
