"""Implements the control API's method that verifies a backup target or runs restore drills.

A target is a place for backups, and a drill is a test that starts a service on a backup of its volume. In a volume's
`backup_status`, `good` is the last backup that succeeded. A `staged` drill starts the service on restored data that lie
beside the volume's own.
"""

from __future__ import annotations

from functools import partial

from daemon.access.call import Call
from daemon.node.errors import Kind, Refused
from daemon.node.rpc.service import Send
from daemon.operations.backup.data import drills
from daemon.operations.backup.data.plan import why_no_data, with_slots
from daemon.operations.backup.data.target_maintenance import TargetMaintenance
from daemon.server.api.control.data_backups import target_errors
from daemon.state.backups import find_target
from daemon.state.lookup import find_volume
from daemon.state.rehearsal import TARGET_WRITES, refuse_in_rehearsal
from daemon.state.tenants import name_in_cluster
from proto.data_backups_pb2 import VerifyBackupsReply, VerifyBackupsRequest
from proto.objects_pb2 import Volume
from raft.store import Store
from spec.volumes.backups import describe_restore


class ControlBackupChecks:
    """Runs on the leader."""

    def __init__(self, target_maintenance: TargetMaintenance) -> None:
        self._target_maintenance = target_maintenance

    async def verify_backups(self, request: VerifyBackupsRequest, call: Call, send: Send) -> None:
        store = await call.current_store()
        if request.drill:
            for volume in _volumes_to_drill(store, request):
                await send(await _drill(call, volume))
            return
        refuse_in_rehearsal(store, TARGET_WRITES)
        with target_errors(request.target):
            await self._target_maintenance.verify(request.target, request.all_data, send)


def _volumes_to_drill(store: Store, request: VerifyBackupsRequest) -> list[Volume]:
    target = request.target and find_target(store, request.target).meta.name
    if request.volume:
        volumes = [*with_slots(store, find_volume(store, request.volume))]
    else:
        volumes = [volume for volume in store.table(Volume) if not why_no_data(volume)]

    def target_of(volume: Volume) -> str:
        return volume.backup_status.good.snapshot.target or volume.backup.target

    if not (matches := [volume for volume in volumes if target in ("", target_of(volume))]):
        raise Refused(f"no {'such ' * bool(request.volume)}volume is backed up to {target}", Kind.NOT_FOUND)
    return sorted(matches, key=name_in_cluster)


async def _drill(call: Call, volume: Volume) -> VerifyBackupsReply:
    reply = VerifyBackupsReply(subject=name_in_cluster(volume), failed=True)
    store = call.store
    while (running_drill := drills.drill_of(store, volume)) is not None:
        if running_drill.staged and running_drill.restore.id == volume.backup_status.good.snapshot.id:
            break  # it restores the same backup, so a new drill would show nothing more
        await store.changed(store.revision)
    try:
        run = await call.commit(partial(drills.plan_drill, volume=store.get(Volume, volume.meta.id) or volume))
    except Refused as refused:
        reply.message = refused.message
        return reply
    while drills.drill_of(store, volume) is not None:
        await store.changed(store.revision)
    last_drill = (store.get(Volume, volume.meta.id) or Volume()).backup_status.drill
    if last_drill.id != run.id:
        reply.message = "the drill was cancelled"
    else:
        reply.message = last_drill.result.error or describe_restore(last_drill)
        reply.failed = bool(last_drill.result.error)
    return reply
