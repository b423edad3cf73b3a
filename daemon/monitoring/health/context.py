"""Describes the cluster at one moment, and tells planned absences of hosts from failures. Pure."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any, TypeVar, cast

from daemon.monitoring.health.paths import BlockedPaths, FailingPath, failing_paths
from daemon.network.ingress.outliers import Outliers
from daemon.node.host.conditions import CONTAINERD
from daemon.state.cordons import cordons_of
from proto import objects_pb2 as objects
from proto.alerts_pb2 import Alert, Symptom
from proto.http_pb2 import Certificate, Fault
from proto.image_updates_pb2 import ImageUpdate
from proto.maintenance_pb2 import Maintenance, MaintenanceHost
from proto.nodes_pb2 import Overload
from raft.store import Store
from spec.alerts import LEADER_OVERLOADED
from spec.http.faults import ends_unix_ms

AWAY_MS_MAX = 900_000  # how long the absence of a host that is drained or in maintenance counts as planned
RESTART_MS_MAX = 300_000  # the same limit for a host that announced its shutdown

T = TypeVar("T")


@dataclass
class HealthContext:
    """Describes the cluster at one moment.

    `symptoms` holds the problems that hosts have reported, as (node id, symptom) pairs by the id of the affected
    object. `voters` says by id whether the leader hears from each voter, and is empty on a follower. `authorities`
    holds the expiry times of the host CA and the route CA, or 0 for none. `images` holds, by service id, the result of
    the last check for a newer image.
    """

    store: Store
    now_unix_ms: int
    symptoms: Mapping[str, Sequence[tuple[str, Symptom]]]
    voters: Mapping[str, bool]
    authorities: tuple[int, int] = (0, 0)
    images: Mapping[str, ImageUpdate] = field(default_factory=dict)
    was_redundant: bool = False  # at least three hosts have voted in this leader's term
    overload: Overload | None = None  # set if the leader is overloaded
    outliers: Mapping[str, Outliers] = field(default_factory=dict)  # by service id; only the leader knows any
    pull_failures: Mapping[tuple[str, str], str] = field(default_factory=dict)  # by tenant and image; likewise
    under_experiment: Collection[str] = ()  # ids of the services on whose tasks a chaos experiment runs
    _shared_results: dict[Any, Any] = field(default_factory=dict, init=False)

    def shared(self, derive: Callable[[Store], T]) -> T:
        """Returns `derive(store)`, which is computed only once however many objects need it."""
        if derive not in self._shared_results:
            self._shared_results[derive] = derive(self.store)
        return cast("T", self._shared_results[derive])

    @cached_property
    def overload_causes(self) -> list[tuple[str, str]]:
        clusters = self.store.table(objects.Cluster) if self.overload is not None else ()
        return [(cluster.meta.id, LEADER_OVERLOADED) for cluster in clusters]

    @cached_property
    def failing_paths(self) -> Mapping[str, set[FailingPath]]:
        return failing_paths(self.store)

    @cached_property
    def blocked_paths(self) -> BlockedPaths:
        return BlockedPaths(self.store, self.failing_paths)

    @cached_property
    def without_runtime(self) -> set[str]:
        """Returns the ids of the ready hosts whose containerd does not answer, so that nobody watches their tasks."""
        return {node.meta.id for node in self.store.table(objects.Node).where(_lacks_runtime)}

    @cached_property
    def invalid_certificates(self) -> Mapping[str, Certificate]:
        """Returns, by host name, the certificates that clients refuse now, except those that are still being issued."""
        with_problems = self.store.table(Certificate).where(_has_problem)
        # `own` describes a certificate that the user supplied, rather than one from an issuer.
        validities = (
            (certificate, certificate.own if certificate.own.problem else certificate) for certificate in with_problems
        )
        now = self.now_unix_ms
        return {
            certificate.meta.name: certificate
            for certificate, validity in validities
            if not validity.not_before_unix_ms <= now < validity.not_after_unix_ms
        }

    @cached_property
    def running_faults(self) -> Mapping[str, Sequence[Fault]]:
        """Returns the faults that the proxies inject now, by service id."""
        running: dict[str, list[Fault]] = {}
        for fault in sorted(self.store.table(Fault), key=lambda fault: fault.meta.name):
            if self.now_unix_ms < ends_unix_ms(fault):
                running.setdefault(fault.service_id, []).append(fault)
        return running

    @cached_property
    def firing(self) -> set[tuple[str, str]]:
        """Returns a (subject id, alert name) pair for each firing alert."""
        alerts = self.store.table(Alert)
        return {(alert.subject_id, alert.meta.name) for alert in alerts if alert.state == Alert.STATE_FIRING}

    def sibling(self, service: objects.Service, name: str) -> objects.Service | None:
        """Returns the service called `name` in the same app as `service`."""
        return self.store.table(objects.Service).unique("name", (service.meta.tenant, service.app, name))

    def node(self, node_id: str) -> objects.Node | None:
        return self.store.get(objects.Node, node_id)

    def name_of(self, node_id: str) -> str:
        return node.meta.name if (node := self.node(node_id)) is not None else ""

    def is_down(self, node_id: str) -> bool:
        return (node := self.node(node_id)) is not None and node.state == objects.NODE_STATE_DOWN

    @cached_property
    def away(self) -> list[str]:
        """Returns the ids of the hosts that are down or out of service."""
        return [
            node.meta.id
            for node in self.store.table(objects.Node)
            if node.state == objects.NODE_STATE_DOWN
            or node.availability == objects.AVAILABILITY_DRAINING
            or self._is_planned(node)
        ]

    def any_planned(self, node_ids: Iterable[str]) -> bool:
        """Returns whether one of these hosts is out of service on purpose, and not for too long."""
        return any(self._is_planned(node) for node in filter(None, map(self.node, node_ids)))

    def is_in_service(self, node: objects.Node) -> bool:
        """Returns whether the host is ready and no work on it is planned, so that its faults may start alerts."""
        return node.state == objects.NODE_STATE_READY and not self._is_planned(node)

    @cached_property
    def _in_maintenance(self) -> set[str]:
        runs = self.store.table(Maintenance)
        return {host.node_id for run in runs for host in run.hosts if host.state == MaintenanceHost.STATE_RUNNING}

    def _is_planned(self, node: objects.Node) -> bool:
        now = self.now_unix_ms
        down_ms = now - node.state_since_unix_ms if node.state == objects.NODE_STATE_DOWN else 0
        # The host is still expected back after the whole cluster stopped. `held` would mean that many hosts failed at
        # once instead.
        if node.awaited_until_unix_ms > now and not node.held:
            return True
        # The host has announced a shutdown or an upgrade.
        if (node.life.stop or node.life.upgrading) and down_ms < RESTART_MS_MAX:
            return True
        for cordon in cordons_of(node):
            if down_ms > now - cordon.since_unix_ms:
                continue  # the host went down before it was cordoned
            if cordon.temporary and node.meta.id in self._in_maintenance and down_ms < AWAY_MS_MAX:
                return True
            if cordon.availability == objects.AVAILABILITY_DRAINING and now - cordon.since_unix_ms < AWAY_MS_MAX:
                return True
        return False


def _lacks_runtime(node: objects.Node) -> bool:
    return node.state == objects.NODE_STATE_READY and any(condition.kind == CONTAINERD for condition in node.conditions)


def _has_problem(certificate: Certificate) -> bool:
    return bool(certificate.own.problem or (certificate.issuer and certificate.problem))
