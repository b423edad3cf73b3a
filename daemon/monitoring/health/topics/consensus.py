"""Finds the problems of the voters: a majority that is lost or at risk, and an overloaded leader. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from daemon.monitoring.health.cluster_facts import ClusterFacts
from daemon.monitoring.health.context import HealthContext
from daemon.monitoring.health.findings import Check, error, note, warning
from daemon.monitoring.health.problems import Problem, from_finding, host_causes
from daemon.state.redundancy import NOT_REDUNDANT, REDUNDANT_VOTERS_MIN, add_voter_advice, missing_voter_advice
from proto import objects_pb2 as objects
from proto.alerts_pb2 import Alert
from proto.doctor_pb2 import Finding
from proto.nodes_pb2 import Overload
from spec import alerts as names
from spec.formatting import names_text
from spec.overload import overload_texts
from spec.pages import Page

QUORUM = Check("quorum", why_no_problem="a cluster without a majority cannot store an alert; its heartbeats stop")
VOTERS = Check("voters", names.MAJORITY_AT_RISK)
_VOTER_DETAILS = Check("voters", why_no_problem="one voter is a valid setup, and a failing voter reports itself")
_OVERLOAD = Check("leader", names.LEADER_OVERLOADED)


def consensus_findings(facts: ClusterFacts) -> Iterator[Finding]:
    """Evaluates the status that the voters themselves report, which is available without a leader."""
    raft = facts.raft
    if not raft.quorum:
        yield error(QUORUM, raft.summary or "no leader", _quorum_advice(facts))
    elif _is_majority_at_risk(raft.voter_count, raft.voters_up):
        yield warning(VOTERS, raft.summary, missing_voter_advice(facts.nodes))
    elif raft.voter_count == 1 and len(facts.nodes) > 1:
        yield warning(_VOTER_DETAILS, raft.summary, f"until three hosts vote, {add_voter_advice(facts.nodes)}")
    elif raft.voter_count == 1:
        yield note(_VOTER_DETAILS, raft.summary, "a cluster of three hosts survives the loss of one")
    for member in raft.members:
        if member.voter and member.problem and member.node_id in facts.replies:
            yield warning(_VOTER_DETAILS, f"{member.name}: {member.problem}", "see `fairway raft status`")


def overload_findings(overload: Overload | None) -> Iterator[Finding]:
    for message, advice in overload_texts(overload or Overload()):
        yield warning(_OVERLOAD, message, advice)


def consensus_problems(cluster: objects.Cluster, context: HealthContext) -> Iterator[Problem]:
    """Evaluates the voters as the leader sees them."""
    for finding in overload_findings(context.overload):
        yield from from_finding(cluster, finding)
    nodes = context.store.table(objects.Node)
    missing_ids = sorted(node_id for node_id, is_up in context.voters.items() if not is_up)
    voter_count = len(context.voters)
    voters_up = voter_count - len(missing_ids)
    if missing_ids and _is_majority_at_risk(voter_count, voters_up):
        missing_names = names_text(sorted(map(context.name_of, missing_ids)), "voters")
        yield Problem(
            VOTERS.problem,
            cluster,
            f"{voters_up} of {voter_count} voters are up, without {missing_names}: the cluster cannot lose another",
            missing_voter_advice(nodes),
            critical=True,
            # No alert starts if one of the missing voters is out of service on purpose.
            excused=context.any_planned(missing_ids),
            causes=host_causes(missing_ids),
        )
    elif 0 < voter_count < REDUNDANT_VOTERS_MIN and _should_be_redundant(context):
        yield Problem(VOTERS.problem, cluster, f"fewer than three hosts vote: {NOT_REDUNDANT}", add_voter_advice(nodes))


def _quorum_advice(facts: ClusterFacts) -> str:
    if full_disk_hosts := [member.name for member in facts.raft.members if member.disk_full]:
        return (
            f"first free space on the disk of {names_text(full_disk_hosts, 'hosts')}: "
            "`fairway df -v` and `fairway prune` work there without a majority. "
            "The host then rejoins without a restart, and its containers keep running"
        )
    if facts.lacks_state:
        return "this host has lost the cluster's state: see its finding `consensus`"
    return (
        "start the voters that are down, or repair their network; `fairway raft status` lists them. "
        f"Containers keep running. If the voters are lost for good, see {Page.TROUBLESHOOTING}"
    )


def _is_majority_at_risk(voter_count: int, voters_up: int) -> bool:
    return voter_count > 1 and voters_up <= voter_count // 2 + 1


def _should_be_redundant(context: HealthContext) -> bool:
    """Returns whether the cluster is meant to have three voters.

    That is not the case if it never had three, or if an operator removed hosts while it was healthy.
    """
    host_count = len(context.store.table(objects.Node))
    alerts = (alert for alert in context.store.table(Alert) if alert.meta.name == names.MAJORITY_AT_RISK)
    if host_count > 1 and any(alert.state != Alert.STATE_RESOLVED for alert in alerts):
        return True
    return context.was_redundant and host_count >= REDUNDANT_VOTERS_MIN
