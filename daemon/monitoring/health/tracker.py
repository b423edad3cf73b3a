"""Keeps the one list of the cluster's problems, for alerts, commands and the web page.

The object that has a problem is its subject. A round examines only the subjects that have changed, have a problem, or
can develop one without a change (`is_watched`). Hosts report their symptoms, the problems that only they can see, to
the leader. A follower evaluates its own store, and takes what only the leader knows from the stored alerts.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from typing import Any

import trio

from daemon.leader.context import VoterContext
from daemon.leader.faults.plan import find_subject
from daemon.leader.leadership import Term
from daemon.monitoring.health.context import HealthContext
from daemon.monitoring.health.evaluate import SUBJECTS, is_watched, problem_of_fault, problems_of
from daemon.monitoring.health.problems import Health, Key, Problem, from_alert, host_causes, key_of
from daemon.monitoring.health.request_outliers import RequestOutliers
from daemon.monitoring.health.service_findings import service_findings
from daemon.monitoring.health.topics.routes import with_invalid_certificates
from daemon.monitoring.health.topics.taken_ports import with_taken_ports
from daemon.monitoring.health.topics.updates import has_security_updates
from daemon.node.identity.certificates import load_certificate, validity_unix_ms
from daemon.state.network.route_ca import route_authority
from daemon.state.redundancy import REDUNDANT_VOTERS_MIN
from proto import objects_pb2 as objects
from proto.alerts_pb2 import Alert, Symptom
from proto.doctor_pb2 import Finding
from proto.faults_pb2 import PlannerFault
from proto.http_pb2 import Certificate
from proto.image_updates_pb2 import ImageUpdate
from proto.process import clock
from proto.process.fault_boundary import RoundFaultBoundary
from raft.store import Store
from spec.alerts import DEFAULT_ALERTS, IMAGE_OUTDATED, MAJORITY_AT_RISK
from spec.http.routes import CLUSTER_ISSUER

SWEEP_S = 600.0  # between checks of certificates, tokens and updates, which age without a change in the store
VOTER_SILENT_MS_MAX = 10_000
EXAMINED_AT_ONCE_MAX = 50  # subjects examined before yielding to the event loop
CHANGES_MAX = 20_000  # store changes buffered between two rounds; with more, everything is examined
FOLLOWER_CHANGES_MAX = 2_000  # the same on a follower, which runs a round only on request, so perhaps never again
CHEAP_ROUND_SUBJECTS_MAX = 100  # with more subjects to examine, a recent result is reused even if the store has changed
REUSED_S = 1.0  # callers share the result of a round for this long, unless the store changes

Images = Callable[[], Mapping[str, ImageUpdate]]  # returns the last check for a newer image, by service id


class HealthTracker:
    """Evaluates the problems of all objects. `leading` is the leader's term, or None on a follower."""

    def __init__(self, voter: VoterContext, leading: Term | None = None, images: Images = dict) -> None:
        self.leading = leading
        self.boundary = RoundFaultBoundary("alerts")
        self._voter = voter
        self._store = voter.store
        self._images = images
        self._changes = voter.store.watch(FOLLOWER_CHANGES_MAX if leading is None else CHANGES_MAX)
        if leading is not None:
            leading.cleanup.callback(self._changes.close)
        self._outliers = RequestOutliers(leading.sessions.traffic, self.boundary) if leading is not None else None
        self._lock = trio.Lock()
        self._last: Health | None = None  # None: every subject must be examined
        self._last_revision = 0
        self._last_s = -math.inf
        self._swept_s = -math.inf
        self._recheck_ids: set[str] = set()  # ids of the subjects for the next round
        self._ca_expiries = (0, 0)
        self._was_redundant = False

    async def current(self, reused_s: float = REUSED_S) -> Health:
        """Returns the problems as of the store's present revision, or of a recent one if rounds are costly."""
        revision = self._store.revision if len(self._recheck_ids) <= CHEAP_ROUND_SUBJECTS_MAX else 0
        async with self._lock:
            if self._last is None or self._last_revision < revision or clock.monotonic_s() >= self._last_s + reused_s:
                previous = self._last
                self._last = None  # if this round fails, its store changes are lost, so the next examines all
                self._last_revision = self._store.revision
                self._last_s = clock.monotonic_s()
                self._last = await self._examine(is_incremental=previous is not None)
            return self._last

    async def _examine(self, is_incremental: bool) -> Health:
        outliers = await self._outliers.current(self._store) if self._outliers is not None else {}
        alerts = [alert for alert in self._store.table(Alert) if alert.state != Alert.STATE_RESOLVED]
        symptoms = self._symptoms()
        images = self._images()
        due = (
            self._due_subjects(is_incremental)
            | symptoms.keys()
            | images.keys()
            | {alert.subject_id for alert in alerts}
        )
        voters = self._voters()
        self._was_redundant |= len(voters) >= REDUNDANT_VOTERS_MIN
        context = HealthContext(
            self._store, clock.unix_ms(), symptoms, voters, self._ca_expiries, images, self._was_redundant
        )
        if self.leading is not None and (self.leading.is_busy() or self.leading.liveness.silence.suggests_overload):
            context.overload = self.leading.overload()
        context.outliers = outliers
        context.pull_failures = self._voter.pull_failures if self.leading is not None else {}
        context.under_experiment = frozenset(self._voter.under_experiment)
        due.update(outliers, context.running_faults, context.under_experiment)
        due |= context.failing_paths.keys() | context.blocked_paths.service_ids()
        due.update(with_invalid_certificates(context))
        tasks = self._store.table(objects.Task)
        due.update(task.service_id for node_id in context.without_runtime for task in tasks.by("node", node_id))
        problems: dict[Key, Problem] = {}
        subjects: dict[str, Any] = {}
        unknown: set[str] = set()  # ids of subjects whose examination failed; their alerts stay open
        self._recheck_ids = set()
        for number, subject_id in enumerate(sorted(due), start=1):
            if number % EXAMINED_AT_ONCE_MAX == 0:
                await trio.lowlevel.checkpoint()
            subject = next(filter(None, (self._store.get(kind, subject_id) for kind in SUBJECTS.values())), None)
            if subject is None or getattr(subject, "removing", False):
                continue
            subjects[subject_id] = subject
            subject_problems = self.boundary.run(subject_id, problems_of, subject, context)
            problems.update((problem.key, problem) for problem in subject_problems or ())
            if subject_problems is None:
                unknown.add(subject_id)
            if subject_problems != [] or is_watched(subject):
                self._recheck_ids.add(subject_id)
        for fault in sorted(self._store.table(PlannerFault), key=lambda fault: (not fault.blocking, fault.meta.id)):
            if (subject := find_subject(self._store, fault.subject_id)) is not None:
                subjects[fault.subject_id] = subject
                problem = problem_of_fault(fault, subject)
                problems.setdefault(problem.key, problem)
        for alert in alerts:
            if (subject := subjects.get(alert.subject_id)) is None:
                continue
            key = key_of(alert)
            if self.leading is None:
                if _only_leader_knows(alert) and not (key in problems and problems[key].reason):
                    problems[key] = _problem_of_alert(self._store, subject, alert)
            elif alert.subject_id in unknown or (self._has_not_reported(alert) and _depends_on_host(alert, context)):
                problem = Problem(alert.meta.name, subject, part=alert.part)
                if alert.subject_kind == "service" and alert.state == Alert.STATE_FIRING:
                    problem = _problem_of_alert(self._store, subject, alert)  # or a new leader would call it healthy
                problems.setdefault(key, replace(problem, excused=True))
        if self.leading is None:
            self.boundary.end_round()  # on the leader, the alert loop calls this instead
        return Health(problems, frozenset(alert.subject_id for alert in alerts) - subjects.keys())

    def _due_subjects(self, is_incremental: bool) -> set[str]:
        store = self._store
        due = set(self._recheck_ids)
        batch = self._changes.take()
        if batch.resync or not is_incremental:
            due.update(subject.meta.id for kind in SUBJECTS.values() for subject in store.table(kind))
        for change in batch.changes:
            if change.table in SUBJECTS:
                due.add(change.id)
            elif isinstance(task := change.after or change.before, objects.Task):
                due.add(task.service_id)
        if any(_changes_listeners(change.before, change.after) for change in batch.changes if change.table == "nodes"):
            due.update(with_taken_ports(store))
        renewed = any(change.table in ("clusters", "route_authorities") for change in batch.changes)
        if renewed or batch.resync or clock.monotonic_s() - self._swept_s >= SWEEP_S:
            self._swept_s = clock.monotonic_s()
            self._ca_expiries = _ca_expiries(store)
            due.update(
                subject.meta.id for kind in ("certificates", "accounts") for subject in store.table(SUBJECTS[kind])
            )
            due.update(node.meta.id for node in store.table(objects.Node).where(has_security_updates))
        return due

    def _symptoms(self) -> dict[str, list[tuple[str, Symptom]]]:
        by_subject: dict[str, list[tuple[str, Symptom]]] = {}
        for node_id, symptoms in sorted(self._reported_symptoms().items()):
            if node_id in self._store.table(objects.Node):
                for symptom in symptoms:
                    by_subject.setdefault(symptom.subject_id or node_id, []).append((node_id, symptom))
        return by_subject

    def _reported_symptoms(self) -> Mapping[str, Sequence[Symptom]]:
        return self.leading.sessions.symptoms if self.leading is not None else {}

    def _has_not_reported(self, alert: Alert) -> bool:
        """Returns whether the alert's host has not yet reported its symptoms to this leader."""
        node = self._store.table(objects.Node).unique("name", alert.node)
        return node is not None and node.meta.id not in self._reported_symptoms()

    def _voters(self) -> dict[str, bool]:
        if self.leading is None:
            return {}
        status = self._voter.member.status()
        heard = {peer.node_id for peer in status.peers if 0 <= peer.last_heard_ms <= VOTER_SILENT_MS_MAX}
        return {node_id: node_id in heard or node_id == self._voter.identity.node_id for node_id in status.voters}


def _changes_listeners(before: Any, after: Any) -> bool:
    if before is None or after is None:
        return after is not None
    return bool((before.state, before.description.listeners) != (after.state, after.description.listeners))


class HealthTrackers:
    """Holds one tracker for the leader's current term, and another for the times when this voter is a follower."""

    def __init__(self, voter: VoterContext, images: Images) -> None:
        self._voter = voter
        self._images = images
        self._tracker: HealthTracker | None = None
        self._follower_tracker: HealthTracker | None = None

    async def current(self) -> Health:
        """Returns the problems as this voter knows them, with or without a leader."""
        if (leading := self._voter.leadership.current) is not None:
            return await self.of(leading).current()
        self._follower_tracker = self._follower_tracker or HealthTracker(self._voter)
        return await self._follower_tracker.current()

    async def findings(self) -> list[Finding]:
        """Returns the problems of services as `doctor` shows them."""
        return service_findings(await self.current())

    def of(self, leading: Term) -> HealthTracker:
        if self._tracker is None or self._tracker.leading is not leading:
            self._tracker = HealthTracker(self._voter, leading, self._images)
            leading.cleanup.callback(self._forget)
        return self._tracker

    def _forget(self) -> None:
        self._tracker = None


def _problem_of_alert(store: Store, subject: Any, alert: Alert) -> Problem:
    """Rebuilds a problem from its stored alert.

    MAJORITY_AT_RISK gets the same causes as on the leader, so that all voters list the same problems.
    """
    problem = from_alert(subject, alert, store.get(objects.Task, alert.task_id))
    if problem.name != MAJORITY_AT_RISK:
        return problem
    return replace(problem, causes=host_causes([node.meta.id for node in store.table(objects.Node) if node.voter]))


def _only_leader_knows(alert: Alert) -> bool:
    """Returns whether the alert's problem may be missing from the store."""
    name = alert.meta.name
    is_reported = name in DEFAULT_ALERTS and DEFAULT_ALERTS[name].reported
    return is_reported or alert.HasField("rule") or name in (MAJORITY_AT_RISK, IMAGE_OUTDATED)


def _depends_on_host(alert: Alert, context: HealthContext) -> bool:
    """Returns whether only the alert's host can report that the problem has ended.

    That is not so for a service's alert if the host is down, since its tasks then run elsewhere.
    """
    if alert.meta.name in DEFAULT_ALERTS and not DEFAULT_ALERTS[alert.meta.name].reported:
        return False
    node = context.store.table(objects.Node).unique("name", alert.node)
    return alert.subject_kind != "service" or (node is not None and node.state != objects.NODE_STATE_DOWN)


def _ca_expiries(store: Store) -> tuple[int, int]:
    """Returns when the host CA and the route CA expire, in Unix ms; 0 for one that is not in use."""
    uses_route_ca = any(certificate.issuer == CLUSTER_ISSUER for certificate in store.table(Certificate))
    host_ca_pem = next((cluster.ca_certificate_pem for cluster in store.table(objects.Cluster)), b"")
    route_ca_pem = route_authority(store).certificate_pem.encode() if uses_route_ca else b""
    hosts, routes = (validity_unix_ms(load_certificate(pem))[1] if pem else 0 for pem in (host_ca_pem, route_ca_pem))
    return hosts, routes
