"""Finds problems in the cluster, from its state and the hosts' own examinations. Pure."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from copy import deepcopy
from dataclasses import dataclass
from statistics import median

from daemon.leader.reports.conditions import CLOSED_PROBE_PORT, FAILING_PATH_KINDS, PATH_KINDS
from daemon.monitoring.doctor.findings.backup_coverage import coverage_findings
from daemon.monitoring.doctor.findings.backups import backup_findings
from daemon.monitoring.doctor.findings.builders import error, format_list, note, warning
from daemon.monitoring.doctor.findings.certificates import certificate_findings
from daemon.monitoring.doctor.findings.faults import fault_findings
from daemon.monitoring.doctor.findings.host_addresses import host_address_findings
from daemon.monitoring.doctor.findings.maintenance import stuck_maintenance
from daemon.monitoring.doctor.findings.rehearsal import rehearsal_finding
from daemon.monitoring.doctor.findings.tokens import token_findings
from daemon.monitoring.doctor.findings.zones import zone_findings
from daemon.node.host.conditions import (
    BLOCKING,
    CPU,
    FAILING_ROUTES,
    PROXY,
    PROXY_MEMORY,
    REBOOT_NEEDED,
    SECURITY_UPDATES,
)
from daemon.node.host.disk_space import CONDITION as DISK_USE
from daemon.state.constraint_violations import misplaced_tasks
from daemon.state.redundancy import add_voter_advice, missing_voter_advice
from daemon.state.tasks import alive, kept
from daemon.state.tenants import advice_on, name_in_cluster
from proto import objects_pb2 as objects
from proto.accounts_pb2 import Account
from proto.control_pb2 import RaftStatusReply
from proto.data_backups_pb2 import BackupTarget
from proto.doctor_pb2 import FINDING_LEVEL_ERROR, ExamineReply, Finding
from proto.faults_pb2 import PlannerFault
from proto.http_pb2 import Certificate
from proto.maintenance_pb2 import Maintenance
from proto.storage_pb2 import VolumeProblem
from proto.webhooks_pb2 import Webhook
from spec.formatting import in_tenant, names_text, plural
from spec.http.service import WEB_PAGE_CONDITION
from spec.pages import Page
from spec.volumes.storage import full_name

_PAYLOAD_NAMES = {Webhook.TYPE_JSON: "events", Webhook.TYPE_HEARTBEAT: "heartbeats"}
CLOCK_SKEW_MS_WARN = 500
CLOCK_SKEW_MS_ERROR = 5_000
CA_LEFT_MS_WARN = 90 * 86_400_000
SERVICES_MAX = 20
DOWN_ADVICE = f"check that it is on and reachable, and run `fairway status` there; see {Page.TROUBLESHOOTING}"
# For a host that still answers on the network while its fairwayd does not.
SILENT_ADVICE = "see why in `journalctl -u fairwayd` on that host"
# For a down host whose tasks are not replaced, because their services have `on_disconnect: keep`.
KEPT_ADVICE = "look at the link to its site; if the host is lost, `fairway host drain` replaces the tasks that it keeps"
CLUSTER = "cluster"
CHECKS = (
    "quorum",
    "voters",
    "zones",
    "hosts",
    "versions",
    "clocks",
    "certificate authority",
    "services",
    "published ports",
    "floating addresses",
    "cluster addresses",
    "encryption",
    "conditions",
    "webhooks",
    "route certificates",
    "regions",
    "volumes",
    "backups",
    "maintenance",
    "planners",
    "tokens",
)


@dataclass(frozen=True)
class Answer:
    """Holds a host's reply and the offset of its clock from the asking host's."""

    reply: ExamineReply
    clock_offset_ms: float = 0.0
    clock_error_ms: float = 0.0  # uncertainty of the offset


@dataclass(frozen=True)
class ClusterFacts:
    """Holds the input of the cluster checks. `answers` maps a node id to its answer, or to why there is none."""

    nodes: Sequence[objects.Node]
    answers: Mapping[str, Answer | str]
    raft: RaftStatusReply
    services: Sequence[objects.Service]
    tasks: Sequence[objects.Task]
    now_unix_ms: int
    ca_left_ms: int | None = None
    rebalance_pending: bool = False  # a host came back after its tasks had been replaced elsewhere
    webhooks: Sequence[Webhook] = ()
    certificates: Sequence[Certificate] = ()
    volumes: Sequence[objects.Volume] = ()
    maintenances: Sequence[Maintenance] = ()
    backup_targets: Sequence[BackupTarget] = ()
    faults: Sequence[PlannerFault] = ()
    rehearsal: bool = False  # a rehearsal sends no webhooks, which is not a problem
    lacks_state: bool = False  # the voter that was asked has lost the state; its own finding says what to do
    accounts: Sequence[Account] = ()


def cluster_findings(facts: ClusterFacts) -> list[Finding]:
    """Returns all findings, including those of hosts, the worst first and each with `where` set."""
    names = {node.meta.id: node.meta.name for node in facts.nodes}
    findings = [
        *([rehearsal_finding()] if facts.rehearsal else ()),
        *_consensus(facts),
        *zone_findings(facts.nodes, _round_trips_ms(facts)),
        *_hosts(facts),
        *(finding for node in facts.nodes for finding in host_address_findings(node)),
        *_versions(facts, names),
        *_clocks(facts, names),
        *fault_findings(facts.faults),
        *_misplaced_findings(facts),
        *_encryption(facts),
        *webhook_findings(facts.webhooks, facts.rehearsal),
        *certificate_findings(facts.certificates, facts.now_unix_ms),
        *token_findings(facts.accounts, facts.now_unix_ms),
        *_volumes(facts),
        *backup_findings(facts.backup_targets, facts.now_unix_ms),
        *coverage_findings(facts.volumes, facts.services, facts.backup_targets),
        *filter(None, (stuck_maintenance(run, facts.now_unix_ms) for run in facts.maintenances)),
    ]
    for finding in findings:
        finding.where = finding.where or CLUSTER
    for node_id, answer in facts.answers.items():
        if isinstance(answer, Answer):
            for host_finding in answer.reply.findings:
                finding = deepcopy(host_finding)
                finding.where = names.get(node_id, node_id)
                findings.append(finding)
    findings += _conditions(facts, names)
    return sort_findings(findings)


def sort_findings(findings: Iterable[Finding]) -> list[Finding]:
    """Sorts findings by level, the worst first, and then by location."""
    return sorted(findings, key=lambda finding: (-finding.level, finding.where, finding.check, finding.message))


def ca_expiry(left_ms: int | None) -> Finding | None:
    if left_ms is None or left_ms >= CA_LEFT_MS_WARN:
        return None
    return warning(
        "certificate authority",
        f"the cluster's own certificate expires in {left_ms / 86_400_000:.0f} days; nothing works after that",
        "replace it with `fairway cluster rotate-ca`",
    )


def is_majority_at_risk(voter_count: int, voters_up: int) -> bool:
    return voter_count > 1 and voters_up <= voter_count // 2 + 1


def volume_finding(volume: objects.Volume, problem: VolumeProblem) -> Finding:
    build_finding = {VolumeProblem.LEVEL_ERROR: error, VolumeProblem.LEVEL_WARNING: warning}.get(problem.level, note)
    advice = problem.advice or f"see `fairway volume why {full_name(volume)}`"
    return build_finding("volumes", problem.message, advice_on(volume, advice))


def _volumes(facts: ClusterFacts) -> Iterator[Finding]:
    answers = (answer.reply for answer in facts.answers.values() if isinstance(answer, Answer))
    reported_ids = {
        finding.volume_id for reply in answers for finding in reply.findings if finding.level == FINDING_LEVEL_ERROR
    }
    for volume in facts.volumes:
        for problem in volume.problems:
            if problem.kind == "full" and volume.full and volume.meta.id in reported_ids:
                continue  # its host has just reported this, with figures
            finding = volume_finding(volume, problem)
            finding.message = f"volume {name_in_cluster(volume)}: {finding.message}"
            yield finding


def webhook_findings(webhooks: Iterable[Webhook], rehearsal: bool) -> list[Finding]:
    return [
        warning(
            "webhooks",
            f"{_PAYLOAD_NAMES.get(webhook.type, 'messages')} could not be sent to webhook {webhook.meta.name}: "
            f"{webhook.problem}",
            f"check that the hosts can reach it, then run `fairway alert test {webhook.meta.name}`",
        )
        for webhook in webhooks
        if webhook.problem and not rehearsal
    ]


def _consensus(facts: ClusterFacts) -> Iterator[Finding]:
    raft = facts.raft
    full_disk_hosts = [member.name for member in raft.members if member.disk_full]
    if not raft.quorum:
        advice = (
            f"first free space on the disk of {names_text(full_disk_hosts, 'hosts')}: "
            "`fairway df -v` and `fairway prune` work there without a majority. "
            "The host then rejoins without a restart, and its containers keep running"
            if full_disk_hosts
            else "this host has lost the cluster's state: see its finding `consensus`"
            if facts.lacks_state
            else "start the voters that are down, or repair their network; `fairway raft status` lists them. "
            f"Containers keep running. If the voters are lost for good, see {Page.TROUBLESHOOTING}"
        )
        yield error("quorum", raft.summary or "no leader", advice)
    elif is_majority_at_risk(raft.voter_count, raft.voters_up):
        yield warning("voters", raft.summary, missing_voter_advice(facts.nodes))
    elif raft.voter_count == 1 and len(facts.nodes) > 1:
        yield warning("voters", raft.summary, f"until three hosts vote, {add_voter_advice(facts.nodes)}")
    elif raft.voter_count == 1:
        yield note("voters", raft.summary, "a cluster of three hosts survives the loss of one")
    yield from [
        warning("voters", f"{member.name}: {member.problem}", "see `fairway raft status`")
        for member in raft.members
        if member.voter and member.problem and isinstance(facts.answers.get(member.node_id), Answer)
    ]
    yield from filter(None, [ca_expiry(facts.ca_left_ms)])


def _round_trips_ms(facts: ClusterFacts) -> dict[str, Mapping[str, int]]:
    return {
        key: answer.reply.voter_round_trips_ms for key, answer in facts.answers.items() if isinstance(answer, Answer)
    }


def _hosts(facts: ClusterFacts) -> Iterator[Finding]:
    waiting_counts: Counter[str] = Counter()  # tasks by host
    # Tasks that are not replaced while their host is down (`on_disconnect: keep`), by host.
    kept_counts = Counter(task.node_id for task in facts.tasks if kept(task))
    for node in facts.nodes:
        answer = facts.answers.get(node.meta.id)
        finding: Finding | None = None
        left_ms = node.awaited_until_unix_ms - facts.now_unix_ms
        if node.state == objects.NODE_STATE_DOWN and left_ms > 0:
            waiting_counts = waiting_counts or Counter(task.node_id for task in facts.tasks if alive(task))
            # The host's tasks wait for its return. `held` means that many hosts stopped answering at once.
            reason = "fell silent with many others" if node.held else "is not back since the whole cluster stopped"
            finding = error(
                "hosts",
                f"the host {reason}: {waiting_counts[node.meta.id]} of its tasks wait for it, "
                f"and start elsewhere in {left_ms // 1000 + 1} s",
                DOWN_ADVICE,
            )
        elif node.state == objects.NODE_STATE_DOWN:
            silent_s = max(0, facts.now_unix_ms - node.state_since_unix_ms) // 1000
            count = kept_counts[node.meta.id]
            finding = error(
                "hosts",
                f"the host has been down for {silent_s} s: {node.state_message or 'not heard of'}; "
                + (
                    f"it keeps {plural(count, 'task')}, and any others run elsewhere"
                    if count
                    else "its tasks run elsewhere"
                ),
                KEPT_ADVICE if count else DOWN_ADVICE,
            )
        elif node.state == objects.NODE_STATE_SILENT:
            finding = error(
                "hosts",
                "the host answers, its fairwayd does not: its tasks keep running, and are replaced "
                "if it does not come back",
                SILENT_ADVICE,
            )
        elif isinstance(answer, str):
            finding = error(
                "hosts",
                f"the host {answer}",
                f"look at its network (`ping {node.address}`), its load and `journalctl -u fairwayd`",
            )
        elif node.state == objects.NODE_STATE_UNSPECIFIED:
            finding = warning(
                "hosts", "the host joined and was never heard of", "look at `journalctl -u fairwayd` there"
            )
        elif cordon_owners := [cordon.owner for cordon in node.cordons if cordon.holder]:
            finding = note(
                "hosts", f"the host is cordoned for {cordon_owners[0]}", "`fairway host show` has the details"
            )
        elif node.availability in (objects.AVAILABILITY_CORDONED, objects.AVAILABILITY_DRAINING):
            availability = "cordoned" if node.availability == objects.AVAILABILITY_CORDONED else "draining"
            finding = note(
                "hosts", f"the host is {availability}: it gets no new tasks", "`fairway host activate` ends that"
            )
        if finding is not None:
            finding.where = node.meta.name
            yield finding
    if facts.rebalance_pending:
        yield note(
            "hosts",
            "tasks are spread unevenly since a host came back late; they move when the cluster is quiet",
            "`fairway rebalance` moves them now",
        )


def _versions(facts: ClusterFacts, names: Mapping[str, str]) -> list[Finding]:
    versions: dict[str, list[str]] = {}
    for node in facts.nodes:
        answer = facts.answers.get(node.meta.id)
        version = answer.reply.fairway_version if isinstance(answer, Answer) else node.description.fairway_version
        if version:
            versions.setdefault(version, []).append(names[node.meta.id])
    if len(versions) < 2:
        return []
    summary = "; ".join(f"{version}: {format_list(sorted(hosts))}" for version, hosts in sorted(versions.items()))
    return [
        warning(
            "versions", f"hosts run different versions of Fairway ({summary})", f"finish the upgrade: {Page.UPGRADE}"
        )
    ]


def _clocks(facts: ClusterFacts, names: Mapping[str, str]) -> Iterator[Finding]:
    """Compares each host's clock with the median of all, since it takes a majority to say which is wrong."""
    answers = {node_id: answer for node_id, answer in facts.answers.items() if isinstance(answer, Answer)}
    if len(answers) < 2:
        return
    median_offset_ms = median(answer.clock_offset_ms for answer in answers.values())
    for node_id, answer in answers.items():
        skew_ms = answer.clock_offset_ms - median_offset_ms
        minimum_skew_ms = abs(skew_ms) - answer.clock_error_ms
        if minimum_skew_ms < CLOCK_SKEW_MS_WARN:
            continue
        build_finding = error if minimum_skew_ms >= CLOCK_SKEW_MS_ERROR else warning
        direction = "ahead of" if skew_ms > 0 else "behind"
        finding = build_finding(
            "clocks",
            f"the clock is {abs(skew_ms) / 1000:.1f} s {direction} that of the other hosts",
            "run chrony or systemd-timesyncd there; certificates may be refused when clocks differ by much",
        )
        finding.where = names.get(node_id, node_id)
        yield finding


def _misplaced_findings(facts: ClusterFacts) -> list[Finding]:
    """Returns warnings for tasks that are no longer allowed on their host and cannot move."""
    nodes = {node.meta.id: node for node in facts.nodes}
    services: dict[tuple[str, str, str], list[objects.Task]] = {}
    for task, reason in misplaced_tasks(facts.tasks, nodes):
        services.setdefault((task.meta.tenant, f"{task.app}/{task.service}", reason), []).append(task)
    return [
        warning(
            "services",
            f"{in_tenant(name, tenant)}: {format_list(sorted(task.meta.name for task in tasks))} may not run there any "
            f"more: {reason}",
            "they move when another host fits that has room, unless their data are there; "
            + advice_on(tasks[0], f"`fairway why {name}`"),
        )
        for (tenant, name, reason), tasks in sorted(services.items())
    ][:SERVICES_MAX]


def _encryption(facts: ClusterFacts) -> Iterator[Finding]:
    """Finds hosts that cannot encrypt in a cluster that uses encryption."""
    for node in facts.nodes:
        if node.network.encryption_problem:
            finding = error(
                "encryption",
                f"the host cannot encrypt: {node.network.encryption_problem}; it gets no tasks",
                "install the kernel's WireGuard, or the package wireguard-go; see `fairway network encryption status`",
            )
            finding.where = node.meta.name
            yield finding


# The page of the manual for each kind of condition.
_PAGES = {
    "device specification": Page.DEVICES,
    CPU: Page.OPERATIONS,
    PROXY: Page.INGRESS,
    PROXY_MEMORY: Page.INGRESS,
    WEB_PAGE_CONDITION: Page.WEB,
    FAILING_ROUTES: Page.INGRESS,
    REBOOT_NEEDED: Page.MAINTENANCE,
    SECURITY_UPDATES: Page.MAINTENANCE,
    DISK_USE: Page.OPERATIONS,
    **dict.fromkeys(BLOCKING, Page.OPERATIONS),
}


def _conditions(facts: ClusterFacts, names: Mapping[str, str]) -> Iterator[Finding]:
    """Yields the conditions (lasting problems) that are stored for each host.

    Omits those that concern a down host, and failing paths that the host has just reported in its answer.
    """
    down = {node.meta.id for node in facts.nodes if node.state == objects.NODE_STATE_DOWN}
    for node in facts.nodes:
        answer = facts.answers.get(node.meta.id)
        for condition in node.conditions:
            stale = node.meta.id in down or (condition.kind in PATH_KINDS and condition.node_id in down)
            if stale or (condition.kind in FAILING_PATH_KINDS and isinstance(answer, Answer)):
                continue  # a host that answers reports its failing paths itself
            seconds = max(0, facts.now_unix_ms - condition.since_unix_ms) // 1000
            build_finding = (
                note if condition.kind in (CPU, REBOOT_NEEDED, SECURITY_UPDATES, CLOSED_PROBE_PORT) else warning
            )
            finding = build_finding(
                "conditions",
                f"{condition.kind}: {condition.message} (since {seconds} s)",
                f"`fairway network trace {node.meta.name} {names.get(condition.node_id, 'HOST')}`"
                if condition.node_id
                else f"see {_PAGES.get(condition.kind, Page.NETWORK_CHECKS)}",
            )
            finding.where = node.meta.name
            yield finding
