"""Changes the password of a target. The old one works until a state that the new one opens has been backed up."""

from __future__ import annotations

import contextlib
from copy import deepcopy
from typing import NamedTuple

from daemon.node.identity.identity import Identity
from daemon.operations.backup.cluster.target_access import set_access
from daemon.operations.backup.data import targets
from daemon.operations.backup.data.plan import plan_cluster_backup
from daemon.state.backups import find_target
from daemon.state.draft import Draft
from proto.backup_policy_pb2 import BackupPolicy
from proto.data_backups_pb2 import BackupAccess, BackUpClusterRequest, BackupTarget
from storage.restic.process import ResticFailure
from storage.restic.repository import Repository


class Keys(NamedTuple):
    own: BackupAccess
    hosts: BackupAccess
    ids: set[str]


async def add_keys(
    open_repository: targets.OpenRepository, own: BackupAccess, hosts: BackupAccess, password: str
) -> Keys:
    """Returns the new access, with the ids of the keys that it replaces. Raises Refused, ResticFailure, OSError."""
    new = deepcopy(own)
    new.password = password
    targets.checked_access(new)
    old_ids = {await open_repository(hosts).key_id()}
    with contextlib.suppress(ResticFailure):  # it may have been changed with restic
        old_ids.add(await open_repository(own).key_id())
    try:
        await open_repository(new).identify()
    except ResticFailure:
        await open_repository(hosts).add_key(password)
    new_hosts, _ = await targets.prepare(open_repository, new)
    return Keys(new, new_hosts, old_ids | {await open_repository(new).key_id()})


def plan_change(draft: Draft, identity: Identity, name: str, keys: Keys) -> None:
    """Stores the new keys and schedules state backups, which carry the password to other targets. Raises Refused."""
    target = draft.edit(find_target(draft.store, name))
    set_access(identity, target, keys.own, keys.hosts)
    target.old_key_ids[:] = sorted({*target.old_key_ids, *keys.ids})
    target.rekeyed_unix_ms = draft.now_unix_ms
    target.retention_problem = ""
    for other in draft.store.table(BackupTarget):
        if other.policy.cron:
            draft.edit(other).status.due_unix_ms = draft.now_unix_ms
    if target.HasField("policy"):
        plan_cluster_backup(draft, BackUpClusterRequest(policy=BackupPolicy(target=name)))


def has_old_keys(target: BackupTarget) -> bool:
    """Returns whether the target has old keys that are no longer needed."""
    covered = not target.HasField("policy") or target.status.good.snapshot.unix_ms >= target.rekeyed_unix_ms
    return bool(target.old_key_ids) and covered


async def remove_old_keys(own: Repository, target: BackupTarget) -> None:
    """Removes the old keys from `own`, which is opened with the operator's password. Raises ResticFailure, OSError."""
    in_use = {await own.key_id(), target.host_key_id}
    await own.unlock()
    for key_id in sorted({*target.old_key_ids}.intersection(await own.key_ids()) - in_use):
        await own.remove_key(key_id)


def plan_keys_removed(draft: Draft, before: BackupTarget) -> None:
    if (target := draft.store.get(BackupTarget, before.meta.id)) is not None:
        draft.edit(target).old_key_ids[:] = [
            old_key_id for old_key_id in target.old_key_ids if old_key_id not in before.old_key_ids
        ]
