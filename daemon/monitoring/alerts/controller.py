"""Runs the leader's loop that maintains the stored alerts.

A round examines only what has changed, has a problem or is watched. Hosts report their symptoms when these change.
"""

from __future__ import annotations

import contextlib
import math
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from typing import Any

import grpc
import trio

from daemon.leader.context import VoterContext
from daemon.leader.faults.plan import find_subject
from daemon.leader.leadership import Term
from daemon.leader.loops import Loop
from daemon.monitoring.alerts.durations import Durations
from daemon.monitoring.alerts.log_lines import LINES_MAX, sanitize_log_line
from daemon.monitoring.alerts.plan import Observation, plan_alerts
from daemon.monitoring.alerts.states import is_open
from daemon.monitoring.health.context import HealthContext
from daemon.monitoring.health.evaluate import is_watched, problem_of_fault, problems_of
from daemon.monitoring.health.problems import Key, Problem, key_of
from daemon.node.errors import Refused
from daemon.node.identity.certificates import load_certificate, validity_unix_ms
from daemon.node.ids import new_id
from daemon.node.metrics import Family, Owner, Sample
from daemon.state.draft import preview
from daemon.state.redundancy import REDUNDANT_VOTERS_MIN
from daemon.state.route_ca import route_authority
from proto import objects_pb2 as objects
from proto.accounts_pb2 import Account
from proto.alerts_pb2 import Alert, Silence, Symptom
from proto.cluster_address_pb2 import ClusterAddress
from proto.faults_pb2 import PlannerFault
from proto.host_pb2 import LogChunk, ReadLogRequest
from proto.http_pb2 import Certificate
from proto.image_updates_pb2 import ImageUpdate
from proto.maintenance_pb2 import Maintenance
from proto.process import beat, clock
from proto.process.fault_boundary import RoundFaultBoundary
from proto.regions_pb2 import Region
from proto.rules.levels import MONITORING_LEVEL
from raft.cluster_level import level_of
from raft.store import Store
from spec.alerts import DEFAULT_ALERTS
from spec.http.routes import CLUSTER_ISSUER

BUSY_S = 5.0  # between rounds while there is a problem
SETTLE_S = 8.0  # after an election, until hosts have reported and the store is current
SWEEP_S = 600.0  # between checks of certificates and tokens, which expire without a change in the store
VOTER_SILENT_MS_MAX = 10_000
EXAMINED_AT_ONCE_MAX = 50  # then other work gets its turn
LOGS_S_MAX = 2.0
LOGS_AT_ONCE_MAX = 20
CHANGES_MAX = 20_000  # between two rounds; after more, everything is examined

Images = Callable[[], Mapping[str, ImageUpdate]]  # see HealthContext

_SUBJECTS: Mapping[str, Any] = {
    "nodes": objects.Node,
    "services": objects.Service,
    "volumes": objects.Volume,
    "clusters": objects.Cluster,
    "certificates": Certificate,
    "addresses": ClusterAddress,
    "maintenances": Maintenance,
    "regions": Region,
    "accounts": Account,
}


def alert_metrics(voter: VoterContext) -> Iterator[Family]:
    """Yields the gauge of firing alerts, only on the leader, so that a sum over all hosts is correct."""
    if voter.leadership.current is None:
        return
    counts: dict[tuple[str, ...], int] = {}
    for alert in voter.store.table(Alert):
        if alert.state == Alert.STATE_FIRING:
            severity = "critical" if alert.severity else "warning"
            key = alert.meta.name, severity, alert.meta.tenant, alert.app, str(bool(alert.silenced_by)).lower()
            counts[key] = counts.get(key, 0) + 1
    labels = "alert", "severity", "tenant", "app", "silenced"
    samples = [
        Sample(dict(zip(labels, key, strict=True)), count, "", Owner(*key[2:4]))
        for key, count in sorted(counts.items())
    ]
    yield Family("fairway_alerts_firing", "gauge", "Alerts that are firing.", samples)


class AlertController:
    """Keeps the stored alerts current, for one term of the leader."""

    def __init__(self, voter: VoterContext, leading: Term, images: Images = dict) -> None:
        self._images, self._boundary = images, RoundFaultBoundary("alerts")
        self.leading, self.changes = leading, voter.store.watch(CHANGES_MAX)
        leading.cleanup.callback(self.changes.close)
        self._voter, self._store = voter, voter.store
        self._began_s = clock.monotonic_s()
        self._swept_s = -math.inf
        self._complete = False  # every subject has been examined
        self._recheck_ids: set[str] = set()  # ids of the subjects for the next round
        self._durations = Durations()
        self._authorities = (0, 0)
        self._was_redundant = False

    def loop(self) -> Loop:
        return Loop("alerts", beat.IDLE_INTERVAL_S, self.work, boundary=self._boundary)

    async def work(self) -> float | None:
        store = self._store
        if clock.monotonic_s() < self._began_s + SETTLE_S or level_of(store) < MONITORING_LEVEL:
            return None
        complete, self._complete = self._complete, False  # a round that fails has lost the changes that it took
        problems, removed = await self._examine(complete)
        self._complete = True
        if not (problems or self._durations.since_s or len(store.table(Alert)) or len(store.table(Silence))):
            return None
        now_s = clock.monotonic_s()
        self._durations.note(problems, store.table(Alert), now_s, clock.unix_ms())
        observed = Observation(problems, self._durations, now_s, removed)
        logs: dict[str, Sequence[str]] = {}
        plan = partial(plan_alerts, observed=observed, logs=logs)
        if trial := preview(plan, store, clock.unix_ms(), new_id):
            changes = trial.changes(store.get, ("alerts",))
            await self._read_logs([each.after for each in changes if _needs_logs(each.before, each.after)], logs)
            await self.leading.writer.commit(plan)
        busy = self._durations.since_s or self._durations.gone_s
        return beat.due(BUSY_S) - trio.current_time() if busy else None

    async def _examine(self, complete: bool) -> tuple[dict[Key, Problem], frozenset[str]]:
        """Returns all problems, and the ids of removed subjects that still have open alerts."""
        alerts = [each for each in self._store.table(Alert) if is_open(each)]
        symptoms, images = self._symptoms(), self._images()
        due = self._due(complete) | symptoms.keys() | images.keys() | {each.subject_id for each in alerts}
        voters = self._voters()
        self._was_redundant |= len(voters) >= REDUNDANT_VOTERS_MIN
        around = HealthContext(
            self._store, clock.unix_ms(), symptoms, voters, self._authorities, images, self._was_redundant
        )
        due |= around.failing_paths.keys()
        problems: dict[Key, Problem] = {}
        subjects: dict[str, Any] = {}
        unknown: set[str] = set()  # ids of subjects that cannot be examined: their alerts stay
        self._recheck_ids = set()
        for number, subject_id in enumerate(sorted(due), start=1):
            if number % EXAMINED_AT_ONCE_MAX == 0:
                await trio.lowlevel.checkpoint()
            subject = next(filter(None, (self._store.get(kind, subject_id) for kind in _SUBJECTS.values())), None)
            if subject is None or getattr(subject, "removing", False):
                continue
            subjects[subject_id], found = subject, self._boundary.run(subject_id, problems_of, subject, around)
            problems.update((each.key, each) for each in found or ())
            if found is None:
                unknown.add(subject_id)
            if found != [] or is_watched(subject):
                self._recheck_ids.add(subject_id)
        for fault in sorted(self._store.table(PlannerFault), key=lambda each: (not each.blocking, each.meta.id)):
            if (subject := find_subject(self._store, fault.subject_id)) is not None:
                subjects[fault.subject_id], problem = subject, problem_of_fault(fault, subject)
                problems.setdefault(problem.key, problem)
        for alert in alerts:
            if (subject := subjects.get(alert.subject_id)) is None:
                continue
            if alert.subject_id in unknown or (self._has_not_reported(alert.node) and _depends_on_host(alert, around)):
                problems.setdefault(key_of(alert), Problem(alert.meta.name, subject, excused=True))
        return problems, frozenset(each.subject_id for each in alerts) - subjects.keys()

    def _due(self, complete: bool) -> set[str]:
        store, due, batch = self._store, set(self._recheck_ids), self.changes.take()
        if batch.resync or not complete:
            due.update(each.meta.id for kind in _SUBJECTS.values() for each in store.table(kind))
        for change in batch.changes:
            if change.table in _SUBJECTS:
                due.add(change.id)
            elif isinstance(task := change.after or change.before, objects.Task):
                due.add(task.service_id)
        renewed = any(change.table in ("clusters", "route_authorities") for change in batch.changes)
        if renewed or batch.resync or clock.monotonic_s() - self._swept_s >= SWEEP_S:
            self._swept_s, self._authorities = clock.monotonic_s(), _authorities(store)
            due.update(each.meta.id for kind in ("certificates", "accounts") for each in store.table(_SUBJECTS[kind]))
        return due

    def _symptoms(self) -> dict[str, list[tuple[str, Symptom]]]:
        found: dict[str, list[tuple[str, Symptom]]] = {}
        for node_id, symptoms in sorted(self.leading.sessions.symptoms.items()):
            for each in symptoms if node_id in self._store.table(objects.Node) else ():
                found.setdefault(each.subject_id or node_id, []).append((node_id, each))
        return found

    def _has_not_reported(self, name: str) -> bool:
        """Returns whether the named host has not yet reported its symptoms to this leader."""
        node = self._store.table(objects.Node).unique("name", name)
        return node is not None and node.meta.id not in self.leading.sessions.symptoms

    def _voters(self) -> dict[str, bool]:
        status = self._voter.member.status()
        heard = {each.node_id for each in status.peers if 0 <= each.last_heard_ms <= VOTER_SILENT_MS_MAX}
        return {each: each in heard or each == self._voter.identity.node_id for each in status.voters}

    async def _read_logs(self, alerts: Sequence[Any], logs: dict[str, Sequence[str]]) -> None:
        """Fetches the last log lines of the alerts' tasks into `logs`. Late lines are omitted: alerts must not wait."""
        room = trio.CapacityLimiter(LOGS_AT_ONCE_MAX)

        async def read(task: objects.Task) -> None:
            lines: list[str] = []

            async def take(chunk: LogChunk) -> None:
                lines.extend(sanitize_log_line(each.text) for each in chunk.lines)
                logs[task.meta.id] = lines[-LINES_MAX:]

            request = ReadLogRequest(task_id=task.meta.id, tail_lines=LINES_MAX)
            async with room:
                with contextlib.suppress(Refused, grpc.aio.AioRpcError):
                    await self._voter.forward_to(task.node_id, "ReadLog", request, take, timeout=LOGS_S_MAX)

        with trio.move_on_after(LOGS_S_MAX):
            async with trio.open_nursery() as nursery:
                for task_id in sorted({each.task_id for each in alerts if not each.log_lines}):
                    if (task := self._store.get(objects.Task, task_id)) is not None:
                        nursery.start_soon(read, task)


def _needs_logs(before: Any, after: Any) -> bool:
    """Returns whether the change makes the alert fire, become critical or name another task."""
    if after is None or after.state != Alert.STATE_FIRING:
        return False
    return before is None or any(
        getattr(before, name) != getattr(after, name) for name in ("state", "severity", "task_id")
    )


def _depends_on_host(alert: Alert, around: HealthContext) -> bool:
    """Returns whether only the alert's host can report the problem's end. A down host's tasks run elsewhere."""
    if alert.meta.name in DEFAULT_ALERTS and not DEFAULT_ALERTS[alert.meta.name].reported:
        return False
    node = around.store.table(objects.Node).unique("name", alert.node)
    return alert.subject_kind != "service" or (node is not None and node.state != objects.NODE_STATE_DOWN)


def _authorities(store: Store) -> tuple[int, int]:
    """Returns when the host CA and the route CA expire, in Unix ms; 0 for one that is not in use."""
    routed = any(each.issuer == CLUSTER_ISSUER for each in store.table(Certificate))
    of_hosts = next((each.ca_certificate_pem for each in store.table(objects.Cluster)), b"")
    of_routes = route_authority(store).certificate_pem.encode() if routed else b""
    hosts, routes = (validity_unix_ms(load_certificate(pem))[1] if pem else 0 for pem in (of_hosts, of_routes))
    return hosts, routes
