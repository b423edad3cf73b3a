"""Moves the cluster from one encryption epoch to another in safe steps that lose no packet. Pure.

An epoch is a numbered set of WireGuard keys; 0 means unencrypted. Hosts send with one epoch and accept one or two. The
steps and their conditions:

    accept  the new epoch is also accepted       its port is open between the hosts (daemon/network/encryption.py)
    switch  hosts send with it                   all hosts that are up accept it and have exchanged their keys
    drop    the old epoch is no longer accepted  all hosts that are up have sent with the new one for a while

Invariants: the sending epoch is always accepted; at most two epochs are accepted; a step is taken only when every
host that is up has acknowledged the previous one; an epoch number is never reused; and of two epochs accepted at
once one is even and one odd (each has its own WireGuard interface).
"""

from __future__ import annotations

from collections.abc import Sequence
from copy import deepcopy
from dataclasses import dataclass

from daemon.leader.liveness.plan import host_is_up
from daemon.state.draft import Draft
from proto import objects_pb2 as objects
from raft.store import Store

KEY_AGE_MS_DEFAULT = 7 * 24 * 3600 * 1000
KEY_AGE_MS_MIN = 60 * 1000
DROP_AFTER_MS = 3_000  # how long the old epoch stays accepted, for packets in transit
CLEAR = 0  # the epoch of unencrypted traffic


@dataclass(frozen=True)
class Mode:
    """Represents `objects.EncryptionState` as an immutable value."""

    sending: int = CLEAR
    receiving: tuple[int, ...] = (CLEAR,)
    epoch_last: int = 0

    @property
    def others(self) -> tuple[int, ...]:
        return tuple(epoch for epoch in self.receiving if epoch != self.sending)


def mode_of(state: objects.EncryptionState) -> Mode:
    return Mode(state.sending, tuple(state.receiving) or (CLEAR,), state.epoch_last)


def plan_encryption(draft: Draft, acknowledged_revision: int) -> None:
    """Takes the next step if one is safe now. Every host that is up has applied `acknowledged_revision`."""
    for cluster in draft.store.table(objects.Cluster):
        mode = mode_of(cluster.encryption)
        goal = target_epoch(cluster, draft.now_unix_ms)
        if goal == mode.sending and not mode.others:
            continue
        nodes = nodes_up(draft.store)
        is_acknowledged = acknowledged_revision >= required_revision(cluster, nodes)
        is_drop_delay_over = draft.now_unix_ms - cluster.encryption.sending_since_unix_ms >= DROP_AFTER_MS
        next_mode = step(
            mode,
            goal,
            follows=is_acknowledged,
            rested=is_drop_delay_over,
            ready=not not_ready(nodes, goal, mode.sending),
        )
        if next_mode is not None:
            draft.update(_with_mode(cluster, next_mode, draft.now_unix_ms))


def is_settled(store: Store, now_unix_ms: int) -> bool:
    """Returns whether hosts send and receive with the target epoch only."""
    modes_and_goals = (
        (mode_of(cluster.encryption), target_epoch(cluster, now_unix_ms)) for cluster in store.table(objects.Cluster)
    )
    return all(goal == mode.sending and not mode.others for mode, goal in modes_and_goals)


def target_epoch(cluster: objects.Cluster, now_unix_ms: int) -> int:
    """Returns the epoch that hosts should send with: an unused number if new keys are due."""
    mode = mode_of(cluster.encryption)
    state = cluster.encryption
    if cluster.network.encryption != objects.ENCRYPTION_WIREGUARD:
        return CLEAR
    newer_epochs = [epoch for epoch in mode.others if epoch > mode.sending]
    if newer_epochs:
        return newer_epochs[0]
    key_age_ms_max = cluster.network.key_age_ms_max or KEY_AGE_MS_DEFAULT
    if mode.sending and not state.rotation_asked and now_unix_ms - state.sending_since_unix_ms < key_age_ms_max:
        return mode.sending
    return mode.sending if mode.sending and mode.others else next_epoch(mode)


def epoch_to_accept(cluster: objects.Cluster, now_unix_ms: int) -> int | None:
    """Returns the epoch that the next step makes hosts accept, or None if the next step is another or there is none."""
    mode = mode_of(cluster.encryption)
    goal = target_epoch(cluster, now_unix_ms)
    return None if goal == mode.sending or mode.others else goal


def next_epoch(mode: Mode) -> int:
    """Returns an unused epoch whose parity differs from that of the sending epoch."""
    epoch = mode.epoch_last + 1
    return epoch + 1 if mode.sending and epoch % 2 == mode.sending % 2 else epoch


def step(mode: Mode, goal: int, *, follows: bool, rested: bool, ready: bool) -> Mode | None:
    """Returns the next step towards sending with `goal`, or None if there is nothing to do yet.

    `follows`: every host that is up has acknowledged `mode` and the other hosts' keys; `rested`: hosts have sent with
    `mode.sending` long enough; `ready`: every host that is up has a key for `goal`.
    """
    if not follows:
        return None
    if goal == mode.sending:
        # An epoch that no host has sent with can be dropped at once.
        never_used = all(epoch > mode.sending for epoch in mode.others) and mode.sending != CLEAR
        return _without_others(mode) if mode.others and (rested or never_used) else None
    if goal in mode.receiving:
        return Mode(goal, mode.receiving, mode.epoch_last) if ready else None
    if mode.others:
        return _without_others(mode) if rested else None
    return Mode(mode.sending, (mode.sending, goal), max(mode.epoch_last, goal))


def _without_others(mode: Mode) -> Mode:
    return Mode(mode.sending, (mode.sending,), mode.epoch_last)


def nodes_up(store: Store) -> list[objects.Node]:
    return [node for node in store.table(objects.Node) if host_is_up(node)]


def required_revision(cluster: objects.Cluster, nodes: Sequence[objects.Node]) -> int:
    """Returns the store revision at which a host knows the last step and every key."""
    return max([cluster.meta.version, *(node.meta.version for node in nodes)])


def not_ready(nodes: Sequence[objects.Node], goal: int, sending: int) -> list[objects.Node]:
    """Returns the hosts that could not send or receive with epoch `goal`.

    A host that cannot encrypt blocks turning encryption on, which would cut it off. It does not block a key
    rotation, because it is cut off already.
    """
    if goal == CLEAR:
        return []
    return [
        node
        for node in nodes
        if goal not in {key.epoch for key in node.network.keys}
        and not (sending != CLEAR and node.network.encryption_problem)
    ]


def _with_mode(cluster: objects.Cluster, mode: Mode, now_unix_ms: int) -> objects.Cluster:
    updated_cluster = deepcopy(cluster)
    state = updated_cluster.encryption
    if state.sending != mode.sending:
        state.sending_since_unix_ms = now_unix_ms
        state.rotation_asked = False
    state.sending = mode.sending
    state.epoch_last = mode.epoch_last
    state.changed_unix_ms = now_unix_ms
    del state.receiving[:]
    state.receiving.extend(mode.receiving)
    return updated_cluster


def state_at_start(settings: objects.NetworkSettings, now_unix_ms: int) -> objects.EncryptionState:
    """Returns the state of a new cluster. If it is created with encryption, it never sends unencrypted."""
    if settings.encryption != objects.ENCRYPTION_WIREGUARD:
        return objects.EncryptionState()
    return objects.EncryptionState(
        sending=1, receiving=[1], epoch_last=1, sending_since_unix_ms=now_unix_ms, changed_unix_ms=now_unix_ms
    )
