"""One pass of the orchestrator: from all that is wanted and reported to the next transaction. Pure.

A plan that has been applied leads to an empty one, until something is reported or the wake-up time comes.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from daemon.orchestration.placement.candidate import resolve_image
from daemon.orchestration.placement.host_pools import settle_host_pools
from daemon.orchestration.placement.queue import place_pending
from daemon.orchestration.placement.volumes import VolumePlacement
from daemon.orchestration.services.absences import plan_absences
from daemon.orchestration.services.drain import stop_overdue_tasks, stop_tied_tasks
from daemon.orchestration.services.floating import place_floating_addresses
from daemon.orchestration.services.jobs import plan_job
from daemon.orchestration.services.removal import (
    remove_empty_apps,
    remove_orphans,
    remove_service,
    remove_unused_networks,
    remove_volumes,
)
from daemon.orchestration.services.replicas import plan_service
from daemon.orchestration.services.secrets import remove_unused_files
from daemon.state.companions import shares
from daemon.state.draft import Draft
from daemon.state.services import is_job
from proto import objects_pb2 as objects
from raft.store import Store
from raft.transaction import TransactionBuilder


@dataclass(frozen=True)
class Plan:
    """`wake_at_unix_ms`: when to look again though nothing changed (back-off, settling); None: never.
    `more`: the bound on one transaction was reached; look again at once."""

    builder: TransactionBuilder
    wake_at_unix_ms: int | None
    more: bool


def plan(store: Store, now_unix_ms: int, new_id: Callable[[], str]) -> Plan:
    """Looks at the whole store; the cost grows with the tasks in it, not with those that change."""
    draft = Draft(store, now_unix_ms, new_id)
    nodes = {node.meta.id: node for node in store.table(objects.Node)}
    settle_host_pools(draft, nodes)
    plan_absences(draft, nodes)
    for stored in sorted(store.table(objects.Service), key=_turn):
        if draft.full:
            break
        service = draft.get(objects.Service, stored.meta.id) or stored
        if service.removing:
            remove_service(draft, service, nodes)
        elif is_job(service.spec):
            plan_job(draft, resolve_image(draft, service), nodes)
        else:
            plan_service(draft, resolve_image(draft, service), nodes)
    VolumePlacement(draft, nodes).plan()
    stop_tied_tasks(draft, nodes)
    stop_overdue_tasks(draft, nodes)
    remove_orphans(draft, nodes)
    remove_volumes(draft)
    remove_empty_apps(draft)
    remove_unused_networks(draft)
    remove_unused_files(draft)
    place_pending(draft, nodes)
    place_floating_addresses(draft, nodes)
    return Plan(draft.builder(), draft.wake_at_unix_ms, draft.full)


def _turn(service: objects.Service) -> tuple[bool, int, str]:
    """A service whose tasks follow those of another one comes after that."""
    return shares(service.spec), service.meta.created_unix_ms, service.meta.id
