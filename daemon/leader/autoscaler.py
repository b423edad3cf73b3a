"""Scales services by their load, with at most one commit every few seconds for all services together.

A fault boundary catches and records an error in the planning of one object, so that the other objects are still
planned.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping

from daemon.leader.load_weights.controller import Loads
from daemon.leader.orchestration.services.autoscale import (
    STABILISATION_MS_DEFAULT,
    History,
    Recommendation,
    apply_decision,
    decide,
    recommend_replicas,
)
from daemon.leader.orchestration.services.autoscale_loads import Load, LoadSmoother, loads_of
from daemon.leader.writer import Writer
from daemon.state.draft import Draft
from proto import objects_pb2 as objects
from proto.host_pb2 import TaskLoad
from proto.process.fault_boundary import NO_BOUNDARY, FaultBoundary, RoundFaultBoundary
from raft.store import Store

FRESH_S_MAX = 30.0  # older loads count as not known
CHANGES_MAX = 500  # services in one transaction
Recommendations = dict[str, tuple[Recommendation, list[Load]]]  # by service


class Autoscaler:
    """Tracks this term's scaling recommendations, so a new leader observes for a while before it scales down.

    `clock` returns seconds, and stops while the host is suspended.
    """

    def __init__(self, writer: Writer, loads: Loads, clock: Callable[[], float]) -> None:
        self.boundary = RoundFaultBoundary("autoscaling")
        self._writer = writer
        self._loads = loads
        self._clock = clock
        self._smoother = LoadSmoother()
        self._histories: dict[str, History] = {}

    async def work(self) -> None:
        """Evaluates every autoscaled service once."""
        store = self._writer.store
        if not store.table(objects.Service).where(is_autoscaled):
            self._histories.clear()
            return
        now_ms = int(self._clock() * 1000)
        loads = self._smoother.take(self._loads.fresh(FRESH_S_MAX), self._clock())
        recommendations = recommend(store, loads, self._histories, now_ms, self.boundary)
        await self._writer.commit(
            lambda draft: plan_autoscale(draft, recommendations, self._histories, now_ms, self.boundary)
        )


def is_autoscaled(service: objects.Service) -> bool:
    return service.spec.HasField("autoscale") and not (service.removing or service.stopped)


def recommend(
    store: Store,
    loads: Mapping[str, TaskLoad],
    histories: dict[str, History],
    now_ms: int,
    boundary: FaultBoundary = NO_BOUNDARY,
) -> Recommendations:
    """Returns the task count that each service's load calls for, and records it in `histories`."""
    recommendations: Recommendations = {}

    def measure(service: objects.Service) -> None:
        service_loads = loads_of(service, store.table(objects.Task).by("service", service.meta.id), loads)
        recommendation = recommend_replicas(service_loads, service.spec.replicas)
        scale = service.spec.autoscale
        keep_ms = max(scale.stabilisation_ms or STABILISATION_MS_DEFAULT, scale.up_stabilisation_ms)
        history = histories.setdefault(service.meta.id, History(now_ms))
        history.note(now_ms, service.spec.replicas if recommendation.tasks is None else recommendation.tasks, keep_ms)
        recommendations[service.meta.id] = (recommendation, service_loads)

    for service in store.table(objects.Service).where(is_autoscaled):
        boundary.run(service.meta.id, measure, service)
    for stale_id in histories.keys() - recommendations.keys():
        del histories[stale_id]
    return recommendations


def plan_autoscale(
    draft: Draft,
    recommendations: Recommendations,
    histories: Mapping[str, History],
    now_ms: int,
    boundary: FaultBoundary = NO_BOUNDARY,
) -> None:
    """Updates the services whose task count or autoscaling status has changed. Pure. `now_ms` is on the monotonic
    clock of the histories."""
    for service_id, (recommendation, service_loads) in sorted(recommendations.items()):
        service = draft.store.get(objects.Service, service_id)
        if service is None or not is_autoscaled(service) or draft.change_count >= CHANGES_MAX:
            continue
        decision = boundary.run(service_id, decide, service, recommendation, histories[service_id], now_ms)
        updated_service = (
            boundary.run(service_id, apply_decision, service, decision, service_loads, draft.now_unix_ms)
            if decision
            else None
        )
        if updated_service is not None:
            draft.update(updated_service)
