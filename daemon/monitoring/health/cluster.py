"""Finds the problems of the cluster as a whole. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from daemon.monitoring.doctor.findings import cluster as doctor
from daemon.monitoring.doctor.findings.maintenance import stuck_maintenance
from daemon.monitoring.doctor.findings.route_ca import route_ca_expiry
from daemon.monitoring.health.context import HealthContext
from daemon.monitoring.health.problems import Problem, from_finding, host_causes
from daemon.state.backups import target_problems
from daemon.state.redundancy import NOT_REDUNDANT, REDUNDANT_VOTERS_MIN, add_voter_advice, missing_voter_advice
from proto import objects_pb2 as objects
from proto.alerts_pb2 import Alert
from proto.data_backups_pb2 import BackupTarget
from proto.maintenance_pb2 import Maintenance, MaintenanceHost
from proto.nodes_pb2 import Overload
from proto.webhooks_pb2 import Webhook
from spec import alerts as names
from spec.formatting import names_text
from spec.overload import overload_texts


def cluster_problems(cluster: objects.Cluster, context: HealthContext) -> Iterator[Problem]:
    for reason, advice in overload_texts(context.overload or Overload()):
        yield Problem(names.LEADER_OVERLOADED, cluster, reason, advice)
    missing = sorted(node_id for node_id, is_up in context.voters.items() if not is_up)
    count = len(context.voters)
    if missing and doctor.is_majority_at_risk(count, count - len(missing)):
        missing_names = names_text(sorted(map(context.name_of, missing)), "voters")
        yield Problem(
            names.MAJORITY_AT_RISK,
            cluster,
            f"{count - len(missing)} of {count} voters are up, without {missing_names}: "
            "the cluster cannot lose another",
            missing_voter_advice(context.store.table(objects.Node)),
            critical=True,
            # No alert starts if one of the missing voters is out of service on purpose.
            excused=context.any_planned(missing),
            causes=host_causes(missing),
        )
    elif 0 < count < REDUNDANT_VOTERS_MIN and _should_be_redundant(context):
        reason = f"fewer than three hosts vote: {NOT_REDUNDANT}"
        yield Problem(names.MAJORITY_AT_RISK, cluster, reason, add_voter_advice(context.store.table(objects.Node)))
    host_ca_left_ms, route_ca_left_ms = (
        expires_ms - context.now_unix_ms if expires_ms else None for expires_ms in context.authorities
    )
    for finding in (doctor.ca_expiry(host_ca_left_ms), route_ca_expiry(route_ca_left_ms)):
        yield from from_finding(names.CERTIFICATE_EXPIRING, cluster, finding)
    for finding in doctor.webhook_findings(context.store.table(Webhook), cluster.rehearsal):
        yield from from_finding(names.RECEIVER_FAILING, cluster, finding)
    for target in context.store.table(BackupTarget):
        for problem in target_problems(target, context.now_unix_ms):
            yield Problem(problem.kind, cluster, problem.message, problem.advice)


def _should_be_redundant(context: HealthContext) -> bool:
    """Returns whether the cluster is meant to have three voters.

    That is not the case if it never had three, or if an operator removed hosts while it was healthy.
    """
    host_count = len(context.store.table(objects.Node))
    alerts = (alert for alert in context.store.table(Alert) if alert.meta.name == names.MAJORITY_AT_RISK)
    if host_count > 1 and any(alert.state != Alert.STATE_RESOLVED for alert in alerts):
        return True
    return context.was_redundant and host_count >= REDUNDANT_VOTERS_MIN


def maintenance_problems(run: Maintenance, context: HealthContext) -> Iterator[Problem]:
    failed = [host.node_id for host in run.hosts if host.state == MaintenanceHost.STATE_FAILED]
    finding = stuck_maintenance(run, context.now_unix_ms)
    yield from from_finding(names.MAINTENANCE_STUCK, run, finding, causes=host_causes(failed))
