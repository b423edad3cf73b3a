"""Describes what a restore or recovery keeps and loses, before anything is changed. Pure.

A restore rebuilds a cluster from a backup. A recovery makes a surviving voter the only one. A volume is "listed" if
`fairway volume ls` shows it, "named" if it is also not anonymous, and "guarded" if it must never restart empty.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Mapping
from copy import deepcopy

from daemon.node.errors import Kind, Refused
from daemon.state.backups.policies import Subject, is_guarded, policy_of, status_of
from daemon.state.backups.schedules import all_statuses
from daemon.state.tasks.lifecycle import ended
from daemon.state.tenants import name_in_cluster
from daemon.state.volumes.anonymous_volumes import is_backed_up
from proto import control_pb2 as control
from proto import host_pb2 as host
from proto import objects_pb2 as objects
from proto.backup_pb2 import BackupHeader
from proto.data_backups_pb2 import BackupTarget
from proto.storage_pb2 import Claim, Trashed, VolumeSearch
from raft.recovery import StoredMember
from raft.store import Store
from spec.formatting import names_text
from spec.rehearsal import END_COMMAND, HELD_THINGS
from spec.volumes.storage import IMAGE, LOCAL, driver_of
from spec.volumes.trash import NEVER_UNIX_MS, in_trash, is_listed, is_named

NAMES_MAX = 10
_ACCESS_STEPS = (
    "Check `fairway auth ls`: accounts that were revoked later work again until a host that remembers it connects.",
    "Grants, OIDC providers and rules, and join tokens that were removed later are valid again: check "
    "`fairway auth ls`, `fairway auth rule ls` and `fairway host token ls`.",
)


def restore_plan(
    store: Store,
    header: BackupHeader,
    node: objects.Node,
    replaced: Iterable[objects.Node],
    from_target: bool = False,
    rehearsal: bool = False,
    at_unix_ms: int = 0,
) -> control.DisasterPlan:
    """Describes a restore. `store` is the backup's, after `replaced` were removed and before `node` is added.
    `at_unix_ms` is the time that the operator goes back to, if any."""
    replaced_names = sorted(other.meta.name for other in replaced)
    other_names = sorted(other.meta.name for other in store.table(objects.Node))
    plan = control.DisasterPlan(revision=header.revision, dropped_nodes=replaced_names, rehearsal=rehearsal)
    created_at = time.strftime("%Y-%m-%d %H:%M:%S UTC", time.gmtime(header.created_unix_ms / 1000))
    plan.kept.append(
        f"The cluster {header.cluster_name} as it was at {created_at}: revision {header.revision}, {_contents(store)}."
    )
    plan.kept.append("Its certificate authority: certificates of its hosts and operators stay valid.")
    plan.kept.append(f"{node.meta.name} ({node.address}) is its only voter.")
    plan.lost.append(f"Everything that was changed after {created_at}.")
    plan.next.extend(_ACCESS_STEPS)
    if replaced_names:
        plan.lost.append(f"{_names(replaced_names)}: this host takes its name or address and stands in its place.")
    if rehearsal:
        _add_rehearsal(plan, other_names)
    else:
        _add_other_hosts(plan, store, node, other_names)
    if any(map(is_guarded, store.table(objects.Volume))):
        at_option = time.strftime(" --at %Y-%m-%dT%H:%M:%SZ", time.gmtime(at_unix_ms / 1000)) if at_unix_ms else ""
        at_hint = " Without --at, they get their newest backups." if at_option else ""
        plan.next.append(
            "When the hosts have joined, bring back the data of volumes: "
            f"`fairway volume restore --all{at_option}`.{at_hint}"
        )
    if from_target:
        plan.kept.append("Its loaded images.")
    else:
        plan.next.append("Load images again that no joined host has: `fairway image load`.")
    plan.next.append(
        f"If it is to replace the original, turn that off and run `{END_COMMAND}`."
        if rehearsal
        else "Make sure that the old cluster is off, or two clusters will claim the same hosts and addresses."
    )
    return plan


def _add_other_hosts(plan: control.DisasterPlan, store: Store, node: objects.Node, others: list[str]) -> None:
    _add_volumes(plan, store, others)
    if any(volume.search.restored for volume in store.table(objects.Volume).where(is_named)):
        plan.kept.append("Its volumes. Their tasks wait until the data are found on a host that has joined.")
    if others:
        plan.next.append(
            f"{_names(others)}: on each host that still exists run "
            f"`fairway join {node.public_address or node.address} --token TOKEN` "
            "(`fairway host token create`); remove the others with `fairway host rm --force NAME`."
        )


def _add_rehearsal(plan: control.DisasterPlan, others: list[str]) -> None:
    plan.kept.append(f"The original as it is. This cluster is a rehearsal, and holds back {HELD_THINGS}.")
    plan.kept.append(
        "The secrets of its services, which start at once. Only a firewall keeps them from outside databases, mail "
        "servers and APIs."
    )
    if others:
        plan.dropped_nodes.extend(others)
        plan.lost.append(f"{_names(others)}: a rehearsal forgets the hosts of the original, and never contacts them.")


def as_restored(volume: objects.Volume, now_unix_ms: int, node_id: str) -> objects.Volume:
    """Returns a backup's volume as the restored cluster stores it, assigned to `node_id`.

    The volume is marked so that the hosts search their disks for its data, which may have moved or changed since the
    backup.
    """
    restored_volume = deepcopy(volume)
    restored_volume.ClearField("restore")  # repeating that restore would discard all data written since
    restored_volume.ClearField("refill")
    if volume.removing and volume.HasField("trash") and not in_trash(volume):
        restored_volume.trash.cause = Trashed.CAUSE_UNUSED
    # The entry may have been taken out of the trash and used since the backup, so it no longer expires.
    if in_trash(volume) and not volume.removing:
        restored_volume.kept_until_unix_ms = NEVER_UNIX_MS
        if not is_listed(volume):
            restored_volume.trash.cause = Trashed.CAUSE_UNUSED
            restored_volume.trash.ClearField("size_bytes")
    if not is_named(volume):
        restored_volume.node_id = node_id
        if volume.anonymous.blank:  # `blank` means never written to, which may have changed since the backup
            restored_volume.anonymous.blank = False
    if driver_of(volume.storage) in (LOCAL, IMAGE) and not volume.removing and _is_searched(volume):
        restored_volume.node_id = node_id
        restored_volume.problem = ""
        restored_volume.unchanged = False
        restored_volume.search.CopyFrom(VolumeSearch(since_unix_ms=now_unix_ms, restored=True))
        if not volume.conversion.copied:
            restored_volume.ClearField("conversion")
    return restored_volume


def _is_searched(volume: objects.Volume) -> bool:
    """Returns whether the hosts must search their disks for the volume's data.

    A trash entry that its host has not opened yet is skipped, because no search would find it.
    """
    if in_trash(volume):
        return not volume.HasField("claim") or volume.claim.state == Claim.STATE_ACTIVE
    return not volume.live_path and (is_named(volume) or is_backed_up(volume))


def with_new_series(subject: Subject, from_target: bool, new_id: Callable[[], str]) -> Subject:
    """Returns a restored volume or target with a new series, so that retention spares its earlier backups.

    A series is the set of backups to which one retention policy applies. The cluster that made the earlier backups may
    still exist, as when the restore is only a test. After a restore from a backup target, volumes are `guarded`: none
    starts empty unless an operator asks for that.
    """
    restored_subject = deepcopy(subject)
    if from_target or policy_of(subject) is not None or status_of(subject).ByteSize():
        status = status_of(restored_subject)
        status.series = new_id()
        status.guarded = status.guarded or from_target
        for status_at_target in all_statuses(restored_subject):
            status_at_target.due_unix_ms = 0
            status_at_target.owed_since_unix_ms = 0
            status_at_target.retention_due = False
        status.ClearField("queued")
        # `ahead` notes a backup that is newer than the present data. By restoring, the operator has chosen this state.
        if isinstance(restored_subject, BackupTarget):
            status.ClearField("ahead")
        # A drill (a test restore) is cancelled, not cleared, so that its normal end removes its scratch volume.
        if status.run.drill_of:
            status.run.cancelled = True
        else:
            status.ClearField("run")
    return restored_subject


def recover_plan(
    stored: StoredMember, local_id: str, answers: Mapping[str, host.RaftMember], leader_silence_ms: int
) -> control.DisasterPlan:
    """Describes a recovery.

    `answers` are from the reachable voters. `leader_silence_ms` is the time since the last contact with a leader, or -1
    for never. Raises Refused (NOT_POSSIBLE) if a majority of voters is up, or this host is already the
    only voter, or has no vote although several others have one.
    """
    voters = {peer.node_id for peer in stored.membership}
    nodes = {node.meta.id: node for node in stored.store.table(objects.Node)}
    names = {node_id: nodes[node_id].meta.name if node_id in nodes else node_id for node_id in {*voters, *nodes}}
    _require_disaster(voters, local_id, answers, names)
    lost_voters = sorted(names[node_id] for node_id in voters - {local_id})
    plan = control.DisasterPlan(
        revision=stored.store.revision,
        last_index=stored.last_index,
        unconfirmed_entries=stored.unconfirmed_entries,
        dropped_nodes=lost_voters,
    )
    plan.kept.append(f"This host's state: revision {stored.store.revision}, {_contents(stored.store)}.")
    if stored.unconfirmed_entries:
        plan.kept.append(
            f"{stored.unconfirmed_entries} entries at the end of its log that are not known to be committed: they "
            "are kept, since the lost voters may have acknowledged them."
        )
    plan.kept.append("The certificate authority, all certificates, all hosts, and all running containers.")
    since_text = (
        f"since a leader was heard {leader_silence_ms / 1000:.0f} s ago"
        if leader_silence_ms >= 0
        else "that this host never got"
    )
    plan.lost.append(f"What the lost voters committed {since_text} without this host; this host cannot tell how much.")
    plan.lost.append(f"The votes of {_names(lost_voters)}.")
    down_names = sorted(names[node_id] for node_id in voters - {local_id} if node_id not in answers)
    _add_tasks(plan, stored.store, {node_id for node_id in voters - {local_id} if node_id not in answers}, names)
    _add_volumes(plan, stored.store, down_names)
    plan.lost.append(
        "If the lost voters are still running behind a broken network: everything that they commit until they "
        "reach this host again. Make sure that they are off."
    )
    plan.next.append(
        "Hosts that come back take over this host's state and discard newer changes. Of three hosts, all vote again."
    )
    plan.next.append("Remove hosts that are gone for good with `fairway host rm --force NAME`.")
    plan.next.extend(_ACCESS_STEPS)
    return plan


def _require_disaster(
    voters: set[str], local_id: str, answers: Mapping[str, host.RaftMember], names: Mapping[str, str]
) -> None:
    if local_id not in voters and len(voters) > 1:  # an only voter keeps the other hosts' copies current
        raise Refused(
            "cannot recover: this host had no vote; recover on one that had. If all of those are lost, run `fairway "
            "leave --force` here, and then `fairway cluster restore` or, without a backup, `fairway init` and "
            "`fairway volume adopt`",
            Kind.NOT_POSSIBLE,
        )
    if voters == {local_id}:
        raise Refused("cannot recover: this host is the only voter already; nothing is lost", Kind.NOT_POSSIBLE)
    up = {
        local_id,
        *(node_id for node_id, answer in answers.items() if answer.role not in ("stopped", "none")),
    } & voters
    if 2 * len(up) > len(voters):
        up_names = _names(sorted(names[node_id] for node_id in up))
        raise Refused(
            f"cannot recover: {len(up)} of {len(voters)} voters are up ({up_names}), which is a majority: nothing is "
            "lost. See `fairway raft status`",
            Kind.NOT_POSSIBLE,
        )


def require_best_survivor(
    stored: StoredMember, answers: Mapping[str, host.RaftMember], names: Mapping[str, str]
) -> None:
    """Raises Refused if another surviving voter has applied more changes than this host has in its log."""
    for node_id, answer in answers.items():
        if answer.applied_revision > stored.store.revision:
            raise Refused(
                f"cannot recover here: {names.get(node_id, node_id)} is up as well and has revision "
                f"{answer.applied_revision}, this host only {stored.store.revision}: recover there, and less is lost",
                Kind.NOT_POSSIBLE,
            )


def _contents(store: Store) -> str:
    running_count = sum(not ended(task) for task in store.table(objects.Task))
    counts = (
        (len(store.table(objects.Node)), "host"),
        (len(store.table(objects.App)), "app"),
        (len(store.table(objects.Service)), "service"),
        (running_count, "task"),
        (len(store.table(objects.Volume).where(is_listed)), "volume"),
    )
    return ", ".join(f"{count} {noun}{'' if count == 1 else 's'}" for count, noun in counts)


def _add_tasks(plan: control.DisasterPlan, store: Store, down_ids: set[str], names: Mapping[str, str]) -> None:
    lost_tasks = [task for task in store.table(objects.Task) if task.node_id in down_ids and not ended(task)]
    if lost_tasks:
        host_names = _names(sorted({names[task.node_id] for task in lost_tasks}))
        outcome = "they start again on hosts that are up, except those that wait for a volume there"
        plan.lost.append(f"{len(lost_tasks)} tasks on {host_names}: {outcome}.")


def _add_volumes(plan: control.DisasterPlan, store: Store, node_names: Iterable[str]) -> None:
    by_id = {node.meta.id: node.meta.name for node in store.table(objects.Node)}
    host_names = set(node_names)
    volumes = sorted(
        f"{name_in_cluster(volume)} on {by_id[volume.node_id]}"
        for volume in store.table(objects.Volume)
        if by_id.get(volume.node_id) in host_names and is_listed(volume)
    )
    if volumes:
        plan.lost.append(f"The data of volumes, unless their hosts come back: {_names(volumes, 'volumes')}.")


def _names(names: list[str], noun: str = "hosts") -> str:
    return names_text(names, noun, NAMES_MAX)
