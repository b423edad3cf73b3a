"""Finishes the volume clones that are made from a temporary snapshot, and removes that snapshot afterwards. Pure.

The records of the clone and its snapshot are created in one transaction. The clone's host then waits until the snapshot
has been taken and its *handle*, the storage driver's name for it, has been passed to the clone.
"""

from __future__ import annotations

from daemon.state.draft import Draft
from proto.objects_pb2 import Volume
from spec.volumes.storage import awaits_snapshot


def is_cloning(volume: Volume) -> bool:
    """Returns whether the volume has a temporary snapshot, or waits for one."""
    return any(snapshot.clone_id for snapshot in volume.snapshots) or (awaits_snapshot(volume) and not volume.removing)


def plan_clones(draft: Draft) -> None:
    for volume in draft.store.table(Volume).where(is_cloning):
        draft.isolate(volume.meta.id, _pass_snapshot if awaits_snapshot(volume) else _discard_unused, draft, volume)


def _pass_snapshot(draft: Draft, clone: Volume) -> None:
    source = draft.store.get(Volume, clone.source.volume_id) or Volume()
    snapshot = next((snapshot for snapshot in source.snapshots if snapshot.id == clone.source.snapshot.id), None)
    if snapshot is None:  # the snapshot could not be taken, so the clone has never had data
        draft.edit(clone).removing = True
    elif snapshot.handle:
        draft.edit(clone).source.snapshot.handle = snapshot.handle


def _discard_unused(draft: Draft, source: Volume) -> None:
    unfinished_volumes = (volume for volume in draft.store.table(Volume) if not volume.created)
    needed_snapshot_ids = {volume.source.snapshot.id for volume in unfinished_volumes}
    for snapshot in draft.edit(source).snapshots:
        if snapshot.clone_id and snapshot.handle and snapshot.id not in needed_snapshot_ids:
            snapshot.discard = True
            snapshot.clone_id = ""  # if its host cannot delete it, it stays as an ordinary snapshot
