"""Implements the command that rebalances tasks across hosts: previews, starts or stops it, or changes settings. Pure.

In a reply, `more` means that planning ran out of time, and `left_alone` lists the services that cannot move.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from copy import deepcopy

from daemon.leader.orchestration.balancing.rebalance import Move, OutOfTime, in_scope, planned_moves, why_unmovable
from daemon.node.errors import Kind, Refused
from daemon.state import lookup
from daemon.state.draft import Draft
from daemon.state.tenants import name_in_cluster, tenant_of
from proto import control_pb2 as control
from proto import objects_pb2 as objects
from proto.rules.levels import WORKLOADS_LEVEL
from raft.view import StoreView

MOVES_A_MINUTE_MAX = 600
AFTER_MS_MAX = 86_400_000


def plan_rebalance(
    draft: Draft, request: control.RebalanceRequest, out_of_time: OutOfTime = lambda: False, tenant: str = ""
) -> control.RebalanceReply:
    """Applies the request, and returns the moves that could be planned in the time allowed.

    `tenant` is the tenant of the service to rebalance, if the API call names one. Raises Refused.
    """
    store = draft.store
    before = next(iter(store.table(objects.Cluster)), None)
    if before is None:
        raise Refused("there is no cluster", Kind.NOT_POSSIBLE)
    after = deepcopy(before)
    tenant_store = StoreView(store, lambda stored: stored if tenant_of(stored) == tenant else None) if tenant else store
    service = lookup.find_service(tenant_store, request.target) if request.target else None
    reply = control.RebalanceReply()
    if request.HasField("settings"):
        _check(request.settings)
        after.rebalance.CopyFrom(request.settings)
    elif request.stop:
        _set_requested(after.rebalancing, requested=False)
    elif not request.status_only:
        service_id = service.meta.id if service is not None else ""
        nodes = {node.meta.id: node for node in store.table(objects.Node)}
        services = in_scope(store, service_id)
        scratch_draft = draft.scratch()
        moves, is_complete = planned_moves(scratch_draft, services, nodes, out_of_time)
        reply.moves.extend(_moves(moves))
        reply.more = not is_complete
        reply.left_alone.extend(_unmovable_services(scratch_draft, services, nodes))
        if (reply.moves or reply.more) and not request.plan_only:
            _set_requested(after.rebalancing, requested=True)
            after.rebalancing.moves = 0
            after.rebalancing.service_id = service_id
            after.rebalancing.target = name_in_cluster(service) if service is not None else ""
    reply.settings.CopyFrom(after.rebalance)
    reply.state.CopyFrom(after.rebalancing)
    if after != before and not request.plan_only:
        draft.require_feature_level(WORKLOADS_LEVEL)
        draft.update(after)
    return reply


def _set_requested(state: objects.Rebalancing, requested: bool) -> None:
    state.asked = requested
    state.target = ""
    state.service_id = ""


def _check(settings: objects.RebalanceSettings) -> None:
    if settings.moves_a_minute_max > MOVES_A_MINUTE_MAX:
        raise Refused(f"{settings.moves_a_minute_max} moves a minute are too many; the maximum is {MOVES_A_MINUTE_MAX}")
    if not 0 <= settings.after_ms <= AFTER_MS_MAX:
        raise Refused("--after must be between 0 and one day")


def _moves(moves: list[Move]) -> Iterator[control.PlannedMove]:
    for move in moves:
        name = name_in_cluster(move.task)
        source = move.source.meta.name
        target = move.target.meta.name
        yield control.PlannedMove(task=name, from_node=source, to_node=target, why=move.why)


def _unmovable_services(
    draft: Draft, services: Sequence[objects.Service], nodes: Mapping[str, objects.Node]
) -> Iterator[str]:
    for service in services:
        if reason := why_unmovable(draft, service, nodes):
            yield f"{name_in_cluster(service)}: {reason}"
