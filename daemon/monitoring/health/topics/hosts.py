"""Finds hosts that do not answer, or that cannot take part in the cluster. Pure.

An `excused` problem is planned or not known to be over: it keeps a firing alert open, but starts none.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence

from daemon.leader.copies import copy_advice, copy_text, has_calling_copy
from daemon.monitoring.health.cluster_facts import Answer, ClusterFacts
from daemon.monitoring.health.context import HealthContext
from daemon.monitoring.health.findings import Check, error, located, note, warning
from daemon.monitoring.health.problems import Problem, from_finding
from daemon.state.cordons import OPERATORS, cordons_of
from daemon.state.tasks.lifecycle import alive, kept_on_disconnect
from proto import objects_pb2 as objects
from proto.doctor_pb2 import Finding
from spec import alerts as names
from spec.formatting import plural
from spec.pages import Page

HOSTS = Check("hosts", names.HOST_DOWN)
ENCRYPTION = Check("encryption", names.HOST_UNHEALTHY)
_DAEMON = Check("hosts", names.HOST_SILENT)
_ADDRESS = Check("hosts", names.HOST_UNHEALTHY)
_ANSWER = Check("hosts", why_no_problem="only `doctor` calls every host; a host that stays away raises host-down")
_AVAILABILITY = Check("hosts", why_no_problem="an operator has asked for it, or it ends by itself")


def host_problems(node: objects.Node, context: HealthContext) -> Iterator[Problem]:
    name = node.meta.name
    since_unix_ms = node.state_since_unix_ms
    if node.state == objects.NODE_STATE_DOWN:
        drains = (cordon for cordon in cordons_of(node) if cordon.availability == objects.AVAILABILITY_DRAINING)
        excused = context.any_planned([node.meta.id]) or any(cordon.holder == OPERATORS for cordon in drains)
        # The message has no times, since a changed reason makes the alert be stored again.
        advice = _down_advice(node, context.store.table(objects.Task).by("node", node.meta.id))
        finding = error(HOSTS, f"the host is down: {_why_down(node)}", advice)
        yield from from_finding(node, finding, excused=excused, node=name, since_unix_ms=since_unix_ms)
    elif node.state == objects.NODE_STATE_SILENT:
        causes = context.overload_causes
        finding = _silent(node)
        yield from from_finding(node, finding, critical=False, causes=causes, node=name, since_unix_ms=since_unix_ms)
    excused = not context.is_in_service(node)
    if missing_features := "; ".join(node.description.missing_features):
        reason = f"the host gets no tasks: {missing_features}"
        yield Problem(names.HOST_UNHEALTHY, node, reason, "see `fairway doctor`", excused=excused, node=name)
    yield from from_finding(node, _cannot_encrypt(node), critical=False, excused=excused, node=name)
    for finding in _address_findings(node, context.now_unix_ms):
        yield from from_finding(node, finding, critical=False, node=name)


def host_state_findings(facts: ClusterFacts) -> Iterator[Finding]:
    tasks_by_host: dict[str, list[objects.Task]] = defaultdict(list)
    for task in facts.tasks:
        tasks_by_host[task.node_id].append(task)
    for node in facts.nodes:
        findings = (
            _state(node, tasks_by_host[node.meta.id], facts),
            _cannot_encrypt(node),
            *_address_findings(node, facts.now_unix_ms),
        )
        yield from located(node.meta.name, filter(None, findings))
    if facts.rebalance_pending:
        yield note(
            _AVAILABILITY,
            "tasks are spread unevenly since a host came back late; they move when the cluster is quiet",
            "`fairway rebalance` moves them now",
        )


def own_api_findings(answers: Mapping[str, Answer | str], facts: ClusterFacts) -> Iterator[Finding]:
    """Takes what the asking host got when it called itself."""
    for node_id, answer in answers.items():
        if isinstance(answer, str):
            finding = error(
                _ANSWER,
                f"the host cannot call its own API, so contexts, `exec` and `logs` fail: it {answer}",
                "check its clock, its address and `journalctl -u fairwayd`",
            )
            finding.where = facts.host_names[node_id]
            yield finding


def _state(node: objects.Node, tasks: Sequence[objects.Task], facts: ClusterFacts) -> Finding | None:
    if node.state == objects.NODE_STATE_DOWN:
        return error(HOSTS, _down_details(node, tasks, facts.now_unix_ms), _down_advice(node, tasks))
    if node.state == objects.NODE_STATE_SILENT:
        return _silent(node)
    if isinstance(why_no_answer := facts.answers.get(node.meta.id), str):
        advice = f"check its network (`ping {node.address}`), its load and `journalctl -u fairwayd`"
        return error(_ANSWER, f"the host {why_no_answer}", advice)
    if node.state == objects.NODE_STATE_UNSPECIFIED:
        return warning(_ANSWER, "the host has joined, but has never reported", "see `journalctl -u fairwayd` there")
    if cordon_owners := [cordon.owner for cordon in node.cordons if cordon.holder]:
        advice = f"`fairway host show {node.meta.name}` has the details"
        return note(_AVAILABILITY, f"the host is cordoned for {cordon_owners[0]}", advice)
    if node.availability in (objects.AVAILABILITY_CORDONED, objects.AVAILABILITY_DRAINING):
        availability = "cordoned" if node.availability == objects.AVAILABILITY_CORDONED else "draining"
        advice = f"`fairway host activate {node.meta.name}` ends that"
        return note(_AVAILABILITY, f"the host is {availability}: it gets no new tasks", advice)
    return None


def _down_advice(node: objects.Node, tasks: Iterable[objects.Task]) -> str:
    if any(map(kept_on_disconnect, tasks)):  # `on_disconnect: keep` prevents their replacement
        name = node.meta.name
        return f"check the link to its site; if the host is lost, `fairway host drain {name}` replaces its tasks"
    return f"check that it is on and reachable, and run `fairway status` there; see {Page.TROUBLESHOOTING}"


def _why_down(node: objects.Node) -> str:
    return node.state_message or "no heartbeat"


def _down_details(node: objects.Node, tasks: Sequence[objects.Task], now_unix_ms: int) -> str:
    """Says how long the host has been down, and what becomes of its tasks."""
    if (remaining_ms := node.awaited_until_unix_ms - now_unix_ms) > 0:
        # `held` means that many hosts stopped answering at once.
        reason = "fell silent with many others" if node.held else "is not back since the whole cluster stopped"
        return (
            f"the host {reason}: {sum(map(alive, tasks))} of its tasks wait for it, "
            f"and start elsewhere in {remaining_ms // 1000 + 1} s"
        )
    down_s = max(0, now_unix_ms - node.state_since_unix_ms) // 1000
    effect = "its tasks move elsewhere if they can"
    if kept_count := sum(map(kept_on_disconnect, tasks)):
        effect = f"it keeps {plural(kept_count, 'task')}, and any others move if they can"
    return f"the host has been down for {down_s} s: {_why_down(node)}; {effect}"


def _silent(node: objects.Node) -> Finding:
    """Reports a host that still answers on the network while its fairwayd does not."""
    message = f"the host is silent, and its tasks keep running: {node.state_message}"
    return error(_DAEMON, message, "see why in `journalctl -u fairwayd` on that host")


def _cannot_encrypt(node: objects.Node) -> Finding | None:
    if not node.network.encryption_problem:
        return None
    return error(
        ENCRYPTION,
        f"the host cannot encrypt: {node.network.encryption_problem}; it gets no tasks",
        "install the kernel's WireGuard, or the package wireguard-go; see `fairway network encryption status`",
    )


def _address_findings(node: objects.Node, now_unix_ms: int) -> Iterator[Finding]:
    """Finds a new address that the cluster refused, a clone that runs with the same identity, and a closed UDP port."""
    if node.refused_address and node.state != objects.NODE_STATE_DOWN:
        message = f"the host has moved to {node.refused_address}, but {node.refused_address_reason}; it gets no tasks"
        yield error(_ADDRESS, message, "give it an address of its own, or set advertise_address in [host]")
    if has_calling_copy(node, now_unix_ms):
        yield warning(_ADDRESS, copy_text(node), copy_advice(node.meta.name))
    if port := node.network.closed_port:
        message = f"a change of the encryption waits, because probes do not reach UDP port {port} of the host"
        yield warning(ENCRYPTION, message, f"open UDP port {port} between all hosts")
