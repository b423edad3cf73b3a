"""Turns the faults that planners report into stored objects that name their subjects. Pure.

A fault is an error that a planner raised for one object, its subject. It is *blocking* if it keeps the current version
of a service from working, and so fails a deploy.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping
from typing import Any

from daemon.leader.planner_names import DISTRIBUTION, ORCHESTRATOR
from daemon.state.draft import Draft
from daemon.state.history import kind_name_of, name_of
from daemon.state.tenants import app_of, tenant_of
from proto import objects_pb2 as objects
from proto.faults_pb2 import PlannerFault, ReportedFault
from proto.process.fault_boundary import ERROR_CHARACTERS_MAX
from raft.schema import KINDS, Owner, owner_of
from raft.store import Store

BLOCKING_PLANNERS = frozenset({ORCHESTRATOR, DISTRIBUTION, "proxy", "firewall", "DNS"})
PLANNER_CHARACTERS_MAX = 40
HOSTS_SHOWN_MAX = 3
FAULTS_OF_TENANT_MAX = 200
CHANGES_MAX = 500  # in one transaction

Reported = tuple[str, ReportedFault]  # with the id of the node that reports it; empty for the leader's planners


def find_subject(store: Store, subject_id: str) -> Any | None:
    """Returns the object of any kind that has this id, unless only admins may know of it."""
    candidates = (store.get(kind.message, subject_id) for kind in KINDS if kind.owner is not Owner.ADMINS)
    return next((subject for subject in candidates if subject is not None), None)


def describe_faults(store: Store, reported: Iterable[Reported]) -> dict[str, PlannerFault]:
    """Returns one fault for each object and planner, by id. Hosts that are down and removed objects are left out."""
    hosts: dict[tuple[str, str], set[str]] = {}
    errors: dict[tuple[str, str], str] = {}
    current_keys: set[tuple[str, str]] = set()  # a fault of an outdated task must not fail the deploy that replaces it
    for node_id, fault in reported:
        task = store.get(objects.Task, fault.subject_id)  # a task's fault is recorded on its service
        key = task.service_id if task is not None else fault.subject_id, fault.planner[:PLANNER_CHARACTERS_MAX]
        if node_id:
            node = store.get(objects.Node, node_id)
            if node is None or node.state == objects.NODE_STATE_DOWN:
                continue
            hosts.setdefault(key, set()).add(node.meta.name)
        service = store.get(objects.Service, key[0])
        if task is None or service is None or task.generation == service.generation:
            current_keys.add(key)
        errors.setdefault(key, fault.error[:ERROR_CHARACTERS_MAX])
    faults: dict[str, PlannerFault] = {}
    counts: Counter[str] = Counter()
    for (subject_id, planner), error in sorted(errors.items()):
        if (subject := find_subject(store, subject_id)) is None:
            continue
        tenant = tenant_of(subject) if owner_of(subject) is Owner.TENANT else ""
        counts[tenant] += 1
        if counts[tenant] > FAULTS_OF_TENANT_MAX:
            continue
        meta = objects.Meta(id=f"{subject_id}/{planner}", name=planner, tenant=tenant, format=1)
        faults[meta.id] = PlannerFault(
            meta=meta,
            app=app_of(subject),
            subject_id=subject_id,
            subject_kind=kind_name_of(subject),
            subject=name_of(subject),
            planner=planner,
            error=error,
            hosts=sorted(hosts.get((subject_id, planner), ()))[:HOSTS_SHOWN_MAX],
            blocking=planner in BLOCKING_PLANNERS and (subject_id, planner) in current_keys,
        )
    return faults


def plan_faults(draft: Draft, wanted: Mapping[str, PlannerFault], *, complete: bool) -> None:
    """Makes the store hold the `wanted` faults. It removes others only if every planner has reported (`complete`)."""
    stored_faults = draft.store.table(PlannerFault).by_id()
    for fault_id in sorted(wanted.keys() | stored_faults.keys()):
        before = stored_faults.get(fault_id)
        after = wanted.get(fault_id)
        if draft.change_count >= CHANGES_MAX:
            break
        if before is None:
            draft.create(wanted[fault_id])
        elif after is None:
            if complete:
                draft.delete(before)
        elif (before.error, before.hosts, before.blocking) != (after.error, after.hosts, after.blocking):
            after.meta.CopyFrom(before.meta)
            draft.update(after)
