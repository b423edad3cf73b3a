"""Which hosts are up: from when each was last heard of to what the store should say. Pure.

Silence of fairwayd is not yet that of its host. A host whose kernel still answers has lost its daemon only, to a
crash, an upgrade or a lack of CPU: its containers run and its balancers work, and what would be gained by replacing
all of its tasks is lost twice when the daemon is back a moment later. So it counts as silent first, for a limit of
its own: it keeps its tasks and gets no new ones. After that it is down, but its kernel is still asked for as long as
lost tasks there are endpoints (daemon/leader/orchestration/services/lost_tasks.py).

Times named `_s` are seconds of this leader's waking time. A fresh leader has heard of nobody yet, so every host
has the whole limit from the leader's start; only of the leader before it is it known when it was last heard
(as a voter), so its kernel is asked sooner. No host is down for its silence alone: a probe must have failed, or its
daemon must have had the whole `restart_s` to report to this leader.

After a power cut of all hosts they come back one by one. The first leader after that waits for those that were up
before: for a bounded time their tasks are not placed elsewhere, or all would end up on the host that starts first.
The end of the wait is stored with the node, so that a later leader keeps to it. A host that comes back after it gets
its share of the tasks by rebalancing.

When over a third of a large cluster is silent, the fault is more likely the leader's or the network's, and the rest
could hardly take all those tasks. During such a hold no task is replaced for silence. Hosts whose kernels do not
answer are still down, so that they get no traffic, but their tasks wait for them as after a power cut. A leader
that hears under a third is blind, and changes nothing: the first hosts to come back would find no endpoints.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field, replace
from itertools import filterfalse

from daemon.node.rpc.heartbeats import SILENCE_HEARTBEATS_MAX, lengthened_heartbeat_ms
from daemon.state.draft import Draft
from daemon.state.pending_reasons import ZONE_LABEL
from daemon.state.task_steps import lose_with_host, waits_for
from daemon.state.tasks import ended
from proto import objects_pb2 as objects
from proto.rules.levels import WORKLOADS_LEVEL
from raft.store import Store
from raft.transaction import PLAN_BYTES_MAX

UPGRADE_S_MAX = 120.0  # for a build that hangs, and the way back from it (daemon/operations/upgrade/trial.py)
HOLD_HOSTS_MIN = 50
HOSTS_BYTES_MAX = PLAN_BYTES_MAX // 2  # of a transaction; the rest is for the tasks of its last host
_HELD = "one of many hosts that fell silent at once; its tasks wait for it"
_STOPPED = {
    objects.DaemonLife.STOP_DAEMON: "its fairwayd was stopped",
    objects.DaemonLife.STOP_HOST: "it was shut down",
    objects.DaemonLife.STOP_HOST_DRAINED: "it was shut down",
}


@dataclass(frozen=True)
class Limits:
    """Silence after which a host is down: `down_s` where nothing answers there, `restart_s` where its kernel does.
    `return_s`: how long the tasks of hosts that were up wait for them, after a stop of the whole cluster; `hold_s`: the
    longest hold."""

    down_s: float
    restart_s: float
    return_s: float = 0.0
    hold_s: float = 0.0
    heartbeat_s: float = 0.0  # where it is lengthened
    zones_down_s: Mapping[str, float] = field(default_factory=dict)  # in place of `down_s`, and no shorter

    def in_cluster_of(self, host_count: int) -> Limits:
        """Hosts of a large cluster take longer to come back, whatever their own heartbeat."""
        heartbeat_s = lengthened_heartbeat_ms(host_count) / 1000
        longer_s = max(SILENCE_HEARTBEATS_MAX * heartbeat_s - self.down_s, 0)
        return replace(self, restart_s=self.restart_s + longer_s, heartbeat_s=heartbeat_s)


@dataclass(frozen=True)
class Hold:
    """It ends at `until_s` at the latest. `needed_s`, `blind_s`: when over one and two thirds were last silent."""

    until_s: float
    needed_s: float
    blind_s: float


@dataclass(frozen=True)
class LivenessSignals:
    """What there is of hosts, by node id: `last_heard_s` a report, `answered_s` an answer of the kernel. `started_s`:
    when this leader took office; `kept_out`: why the host's session is refused, in words; `first`: nobody is known
    to have led before this leader, so the whole cluster had stopped; `unanswered_s`: when a probe last failed;
    `heartbeats_s`: what each host in session has said that it keeps to, 0 for the configured one."""

    last_heard_s: Mapping[str, float]
    started_s: float
    answered_s: Mapping[str, float] = field(default_factory=dict)
    kept_out: Mapping[str, str] = field(default_factory=dict)
    first: bool = False
    unanswered_s: Mapping[str, float] = field(default_factory=dict)
    heartbeats_s: Mapping[str, float] = field(default_factory=dict)

    def down_s(self, node: objects.Node, limits: Limits) -> float:
        """Silence after which this host is down."""
        heartbeat_s = self.heartbeats_s.get(node.meta.id, 0 if node.voter else limits.heartbeat_s)
        of_zone_s = limits.zones_down_s.get(node.meta.labels.get(ZONE_LABEL, ""), 0) if limits.zones_down_s else 0
        return max(limits.down_s, of_zone_s, SILENCE_HEARTBEATS_MAX * heartbeat_s)

    def is_overdue(self, node: objects.Node, now_s: float, limits: Limits) -> bool:
        """Silent for half of that."""
        return self.silent_s(node.meta.id, now_s) > self.down_s(node, limits) / 2

    def silent_s(self, node_id: str, now_s: float) -> float:
        """For how long the host has not reported."""
        return now_s - self.last_heard_s.get(node_id, self.started_s)

    def probe_failed(self, node_id: str) -> bool:
        """Whether a probe has failed since the last sign of life."""
        never_s = float("-inf")
        alive_s = max(self.last_heard_s.get(node_id, never_s), self.answered_s.get(node_id, never_s))
        return self.unanswered_s.get(node_id, never_s) > alive_s

    def answers(self, node: objects.Node, now_s: float, limits: Limits) -> bool:
        """Whether its kernel has answered lately."""
        return now_s - self.answered_s.get(node.meta.id, float("-inf")) <= self.down_s(node, limits)

    def in_session(self, node_id: str) -> bool:
        """Heard in this leader's time in office. Before it: as a voter, which says that the host was up but not
        that its tasks are known, so it can make the host down and never ready."""
        return self.last_heard_s.get(node_id, float("-inf")) >= self.started_s


def plan_liveness(
    draft: Draft,
    signals: LivenessSignals,
    limits: Limits,
    now_s: float,
    nodes: Iterable[objects.Node] | None = None,
    hold_left_s: float = 0.0,
    blind: bool = False,
) -> None:
    """Marks hosts ready, silent or down, and with a host that goes down its tasks lost, as far as one transaction
    holds that. `nodes`: only these."""
    missed = False
    for node in draft.store.table(objects.Node) if nodes is None else nodes:
        if draft.size_bytes >= HOSTS_BYTES_MAX:
            break
        if blind and signals.is_overdue(node, now_s, limits) and host_is_up(node):
            continue
        state, why = _evaluate(node, signals, limits, now_s, bool(hold_left_s))
        until_unix_ms = 0 if node.held else _awaited_until(node, signals, limits, draft.now_unix_ms)
        held = False
        if state == objects.NODE_STATE_DOWN and until_unix_ms:
            why = "not back since the whole cluster stopped; its tasks wait for it"
        elif state == objects.NODE_STATE_DOWN and node.meta.id not in signals.kept_out:
            until_unix_ms = _held_until(node, hold_left_s, draft.now_unix_ms)
            held, why = bool(until_unix_ms), _HELD if until_unix_ms else why
        if node.held and not held and why == node.state_message:
            why = "not heard of"
        same = state == node.state and until_unix_ms == node.awaited_until_unix_ms
        answers = signals.answers(node, now_s, limits)
        if same and (why == node.state_message or node.meta.id not in signals.kept_out):
            if state == objects.NODE_STATE_DOWN and not answers and signals.probe_failed(node.meta.id):
                _withdraw_absent_tasks(draft, node)
            continue
        after = draft.edit(node)
        after.state_message, after.awaited_until_unix_ms, after.held = why, until_unix_ms, held
        if state != node.state:
            after.state, after.state_since_unix_ms = state, draft.now_unix_ms
        if state == objects.NODE_STATE_DOWN:
            after.missed = node.missed or bool(node.awaited_until_unix_ms and not until_unix_ms)
            _leave_tasks(draft, after, answers)
        elif state == objects.NODE_STATE_READY and node.missed:
            after.missed, missed = False, True
    if missed:
        _spread_again(draft)


def falling_silent(
    store: Store, signals: LivenessSignals, limits: Limits, now_s: float, nodes: Iterable[objects.Node] | None = None
) -> list[objects.Node]:
    """Hosts that have been silent for half of what makes them down, and are not down or still have endpoints:
    whose kernels are to be asked. `nodes`: only among these."""
    return [
        node
        for node in (store.table(objects.Node) if nodes is None else nodes)
        if signals.is_overdue(node, now_s, limits) and (host_is_up(node) or _reachable_tasks(store, node))
    ]


def is_at_rest(store: Store, node: objects.Node, signals: LivenessSignals, limits: Limits, now_s: float) -> bool:
    """Whether the host is down, and stays as it is until it is heard or changed."""
    if node.state != objects.NODE_STATE_DOWN or node.awaited_until_unix_ms or _reachable_tasks(store, node):
        return False
    return not signals.in_session(node.meta.id) or signals.silent_s(node.meta.id, now_s) > signals.down_s(node, limits)


def idle_wait_s(
    store: Store, signals: LivenessSignals, limits: Limits, now_s: float, watched: Iterable[str] | None = None
) -> float:
    """For how long no host with the configured heartbeat can be `falling_silent`; 0 unless every host is ready and in
    session. `watched`: ids of nodes, among them all that are not in session."""
    nodes, heard_s = store.table(objects.Node), signals.last_heard_s
    if nodes.where(is_not_ready) or not all(map(signals.in_session, nodes.by_id() if watched is None else watched)):
        return 0.0
    quick = filterfalse(signals.heartbeats_s.get, heard_s)  # no Python runs for the others
    earliest_s = min((heard_s[node_id] for node_id in quick if node_id in nodes), default=now_s)
    return max(limits.down_s / 2 - (now_s - earliest_s), 0.0)


def unheard_and_expected(
    store: Store, suspects: Collection[objects.Node], signals: LivenessSignals, limits: Limits, now_s: float
) -> tuple[int, int]:
    """How many hosts are overdue, and of how many that should be heard. `suspects` include all of the first."""
    nodes = store.table(objects.Node)
    unheard = sum(
        (node.held and signals.silent_s(node.meta.id, now_s) >= now_s - signals.started_s)
        or (not _is_given_up(node) and signals.is_overdue(node, now_s, limits))
        for node in suspects
    )
    return unheard, len(nodes) - len(nodes.where(_is_given_up))


def next_hold(hold: Hold | None, unheard: int, expected: int, limits: Limits, now_s: float) -> Hold | None:
    """A hold outlasts its cause by the time that a daemon has to come back. One that has run out stays until then too,
    so that it does not begin again."""
    if expected >= HOLD_HOSTS_MIN and 3 * unheard > expected:
        hold = hold or Hold(now_s + limits.hold_s, now_s, float("-inf"))
        return Hold(hold.until_s, now_s, now_s if 3 * unheard > 2 * expected else hold.blind_s)
    return hold if hold is not None and now_s <= hold.needed_s + limits.restart_s else None


def is_blind(hold: Hold | None, limits: Limits, now_s: float) -> bool:
    return hold is not None and now_s < min(hold.until_s, hold.blind_s + limits.restart_s)


def is_not_ready(node: objects.Node) -> bool:
    return node.state != objects.NODE_STATE_READY


def _is_given_up(node: objects.Node) -> bool:
    return not host_is_up(node) and not node.held


def host_is_up(node: objects.Node) -> bool:
    """Whether its containers and its data plane count as working."""
    return node.state in (objects.NODE_STATE_READY, objects.NODE_STATE_SILENT)


def _evaluate(
    node: objects.Node, signals: LivenessSignals, limits: Limits, now_s: float, holding: bool
) -> tuple[objects.NodeState.ValueType, str]:
    """The state that the host is in, and why."""
    node_id = node.meta.id
    silent_s, down_s = signals.silent_s(node_id, now_s), signals.down_s(node, limits)
    if silent_s <= down_s:
        if signals.in_session(node_id):
            missing = node.description.missing_features
            return objects.NODE_STATE_READY, f"lacks {'; '.join(missing)}" if missing else ""
        return node.state, node.state_message
    if node_id in signals.kept_out:
        return objects.NODE_STATE_DOWN, signals.kept_out[node_id]
    answered = signals.answers(node, now_s, limits)
    said = "" if node.life.upgrading else _STOPPED.get(node.life.stop, "")
    if not host_is_up(node) or (not answered and signals.probe_failed(node_id)):
        return objects.NODE_STATE_DOWN, said or f"not heard of for more than {down_s:g} s"
    # Its probe is under way; or thousands would be marked, and every host be told of each.
    if not answered or (holding and down_s > limits.down_s):
        return node.state, node.state_message
    if node.life.upgrading and silent_s <= UPGRADE_S_MAX:
        return objects.NODE_STATE_SILENT, "its fairwayd is being upgraded"
    if min(silent_s, now_s - signals.started_s) > limits.restart_s and not holding:
        why = said or f"the host answers, its fairwayd does not for more than {limits.restart_s:g} s"
        return objects.NODE_STATE_DOWN, why
    return objects.NODE_STATE_SILENT, said or "the host answers, its fairwayd does not"


def _awaited_until(node: objects.Node, signals: LivenessSignals, limits: Limits, now_unix_ms: int) -> int:
    """Until when its tasks wait for the host; 0: they do not, or not any more."""
    if signals.in_session(node.meta.id) or node.meta.id in signals.kept_out:
        return 0
    latest_unix_ms = now_unix_ms + int(limits.return_s * 1000)
    if node.awaited_until_unix_ms:
        until_unix_ms = min(node.awaited_until_unix_ms, latest_unix_ms)  # this host's clock may have gone back
        return until_unix_ms if now_unix_ms < until_unix_ms else 0
    return latest_unix_ms if signals.first and host_is_up(node) and limits.return_s else 0


def _held_until(node: objects.Node, hold_left_s: float, now_unix_ms: int) -> int:
    """The same of a host that is down, or goes down, during a hold. A later leader does not begin the wait again."""
    if not hold_left_s or _is_given_up(node):
        return 0
    until_unix_ms = node.awaited_until_unix_ms if node.held else now_unix_ms + int(hold_left_s * 1000)
    return until_unix_ms if now_unix_ms < until_unix_ms else 0


def _leave_tasks(draft: Draft, node: objects.Node, answers: bool) -> None:
    """What becomes of the tasks of a host that is down: they are lost, or wait for it. Of very many the orchestrator
    does the rest (task_steps.py)."""
    for task in draft.store.table(objects.Task).by("node", node.meta.id):
        if draft.size_bytes >= PLAN_BYTES_MAX:
            return
        if ended(task):
            continue
        after = draft.edit(task)
        if waits_for(task, node, draft.now_unix_ms):
            after.status.ready = False
            after.status.message = f"waits for {node.meta.name}, which is not back yet"
        else:
            lose_with_host(after, node, reachable=answers)


def _reachable_tasks(store: Store, node: objects.Node) -> list[objects.Task]:
    return [task for task in store.table(objects.Task).by("node", node.meta.id) if task.absence.reachable]


def _withdraw_absent_tasks(draft: Draft, node: objects.Node) -> None:
    """The kernel of a host that is down has stopped answering too."""
    for task in _reachable_tasks(draft.store, node):
        if draft.size_bytes >= PLAN_BYTES_MAX:
            return
        after = draft.edit(task)
        after.absence.reachable = False


def _spread_again(draft: Draft) -> None:
    for cluster in draft.store.table(objects.Cluster):
        if cluster.feature_level < WORKLOADS_LEVEL:
            continue  # nothing is moved at that level
        after = draft.edit(cluster)
        after.rebalancing.after_return = True
