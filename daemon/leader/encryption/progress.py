"""Describes the cluster's progress towards the requested encryption. Pure.

An epoch is a numbered set of WireGuard keys; 0 (`CLEAR`) means unencrypted. Hosts send with one epoch, and during a
change also accept another (`Mode.others`).
"""

from __future__ import annotations

from collections.abc import Sequence

from daemon.leader.encryption.plan import (
    CLEAR,
    KEY_AGE_MS_DEFAULT,
    mode_of,
    nodes_up,
    not_ready,
    required_revision,
    target_epoch,
)
from proto import control_pb2 as control
from proto import objects_pb2 as objects
from raft.store import Store
from spec.formatting import names_text


def encryption_reply(
    store: Store, acknowledged_revision: int, network_revision: dict[str, int], now_unix_ms: int
) -> control.EncryptionReply:
    """Builds the status reply. `network_revision` is the applied revision of each connected host, by node id."""
    cluster = next(iter(store.table(objects.Cluster)))
    nodes = sorted(store.table(objects.Node), key=lambda node: node.meta.name)
    mode = mode_of(cluster.encryption)
    needed_revision = required_revision(cluster, nodes_up(store))
    reply = control.EncryptionReply(
        wanted=cluster.network.encryption or objects.ENCRYPTION_NONE,
        state=cluster.encryption,
        key_age_ms_max=cluster.network.key_age_ms_max or KEY_AGE_MS_DEFAULT,
        settled=target_epoch(cluster, now_unix_ms) == mode.sending
        and not mode.others
        and acknowledged_revision >= needed_revision,
        summary=_summary(store, cluster, acknowledged_revision >= needed_revision, now_unix_ms),
        hosts=[
            control.EncryptionHost(
                node_id=node.meta.id,
                name=node.meta.name,
                state=node.state,
                epochs=[key.epoch for key in node.network.keys],
                problem=node.network.encryption_problem,
                current=network_revision.get(node.meta.id, 0) >= needed_revision,
            )
            for node in nodes
        ],
    )
    if not reply.state.receiving:
        reply.state.receiving.append(CLEAR)
    return reply


def _summary(store: Store, cluster: objects.Cluster, is_acknowledged: bool, now_unix_ms: int) -> str:
    mode = mode_of(cluster.encryption)
    goal = target_epoch(cluster, now_unix_ms)
    state = f"hosts send {_describe_epoch(mode.sending)}"
    nodes = nodes_up(store)
    problems = [node for node in nodes if node.network.encryption_problem]
    problem_text = (
        f"; {_names(problems)} cannot encrypt and {_gets_or_get(problems)} no tasks"
        if mode.sending and problems
        else ""
    )
    if goal == mode.sending:
        if mode.others:
            accepted = " and ".join(f"what is sent {_describe_epoch(epoch)}" for epoch in mode.others)
            return f"{state}; they still take {accepted} for a moment{problem_text}"
        return state + problem_text
    if blocked_nodes := [node for node in nodes if node.network.closed_port]:
        return (
            f"{state}; before they send {_describe_epoch(goal)}, "
            f"open UDP port {blocked_nodes[0].network.closed_port} between all hosts: "
            f"probes do not reach {_names(blocked_nodes)} there"
        )
    keyless_nodes = not_ready(nodes, goal, mode.sending) if goal in mode.receiving else []
    failing_nodes = [node for node in keyless_nodes if node.network.encryption_problem]
    if failing_nodes:
        reason = failing_nodes[0].network.encryption_problem
        return (
            f"{state}; they cannot change to sending {_describe_epoch(goal)}, "
            f"because {_names(failing_nodes)} cannot: {reason}"
        )
    if keyless_nodes:
        return (
            f"{state}; before they send {_describe_epoch(goal)}, "
            f"{_names(keyless_nodes)} {'has' if len(keyless_nodes) == 1 else 'have'} to "
            "make a key"
        )
    wait = "" if is_acknowledged else ", once every host that is up knows of it"
    return f"{state}; next they send {_describe_epoch(goal)}{wait}{problem_text}"


def _describe_epoch(epoch: int) -> str:
    return f"encrypted by the keys of epoch {epoch}" if epoch else "in the clear"


def _gets_or_get(nodes: Sequence[objects.Node]) -> str:
    return "gets" if len(nodes) == 1 else "get"


def _names(nodes: Sequence[objects.Node]) -> str:
    return names_text(sorted(node.meta.name for node in nodes), "hosts")
