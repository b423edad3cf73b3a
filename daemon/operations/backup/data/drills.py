"""Plans drills, which test a backup by restoring it. Pure.

A drill restores into a scratch volume. It is "staged" if it also starts an isolated one-off copy of the service on the
restored data. A recipe is a built-in set of backup hooks for a well-known server, such as PostgreSQL. A dump is a
backup made by a command such as pg_dump. `backup_status.good` is a volume's last successful backup.
"""

from __future__ import annotations

import contextlib
from functools import partial

from daemon.access.on_behalf import admit
from daemon.node.errors import Kind, Refused
from daemon.operations.backup.data.jobs import hooks_of, mounts_of
from daemon.operations.backup.data.room_plan import need_of_dump
from daemon.state.backups import find_target
from daemon.state.causes import Cause
from daemon.state.claims import MESSAGE_CHARACTERS_MAX
from daemon.state.draft import Draft
from daemon.state.level import require_level
from daemon.state.permissions import required_access
from daemon.state.quota import Quotas, own_volume_refusal
from daemon.state.services import is_job
from daemon.state.tenants import tenant_of
from daemon.state.volume_group import spec_for, users_of
from daemon.state.volumes import bind
from daemon.workloads.commands.jobs import one_off_service, one_off_spec
from proto.data_backups_pb2 import BackupResult, BackupRun
from proto.objects_pb2 import ContainerSpec, Meta, Mount, Node, Service, ServiceSpec, Task, Tenant, Volume
from proto.rules.cron import parse
from proto.rules.levels import RECOVERY_LEVEL, TRASH_LEVEL
from proto.rules.primary import has_primary_probe
from raft.cluster_level import feature_level_of
from raft.store import Store
from spec.volumes.backup_recipes import RECIPES
from spec.volumes.backups import DUMP
from spec.volumes.storage import DEFAULT_POOL, IMAGE, full_name

DRILLS_MAX = 2  # concurrent drills started by schedules
ROOM_FACTOR = 2  # a drill that nobody requested takes at most half of its pool's free space
# An in-memory database needs this many times its dump's size: its keys are larger in memory than in the dump, and
# during a drill the host holds them three times.
MEMORY_FACTOR = 32
_NAME_CHARACTERS = 8  # characters of the run's id that go into the name of the scratch volume
_HOST_ACCESS_FIELDS = (
    *("host_network", "network_of", "sharing", "host_processes", "host_ipc", "host_cgroups", "privileged"),
    *("devices", "device_rules", "logging", "seccomp_profile", "apparmor_profile"),
)


def is_drill(volume: Volume) -> bool:
    return bool(volume.backup_status.run.drill_of)


def is_abandoned(store: Store, scratch: Volume) -> bool:
    """Returns whether this is a drill whose copy of the service was removed, for example together with its app."""
    needs_service = is_drill(scratch) and scratch.backup_status.run.staged
    return needs_service and all(service.removing for service, _ in hooks_of(store, scratch))


def needs_first_drill(store: Store, volume: Volume) -> bool:
    """Returns whether a recipe has made the volume's last backup, and no dump of it has been restored yet."""
    status = volume.backup_status
    is_untested = status.good.snapshot.kind == DUMP and status.restored.restore.kind != DUMP
    return (
        is_untested
        and feature_level_of(store) >= TRASH_LEVEL
        and any(hooks.recipe for _, hooks in hooks_of(store, volume))
    )


def _awaits_first_drill(volume: Volume) -> bool:
    return volume.backup_status.first_drill_due


def _has_schedule(volume: Volume) -> bool:
    return bool(volume.backup.drill_cron)


def plan_schedules(draft: Draft) -> None:
    volumes = draft.store.table(Volume)
    free_slots = DRILLS_MAX - len([*volumes.where(is_drill)])
    if (
        free_slots == DRILLS_MAX
        and (awaiting_volume := next(iter(volumes.where(_awaits_first_drill)), None)) is not None
    ):
        # If the host lacks the capacity for the drill now, the next backup sets this flag again.
        draft.edit(awaiting_volume).backup_status.first_drill_due = False
        draft.isolate(awaiting_volume.meta.id, _plan_first_drill, draft, awaiting_volume)
        return
    for volume in sorted(volumes.where(_has_schedule), key=lambda volume: volume.backup_status.drill_due_unix_ms):
        due_unix_ms = volume.backup_status.drill_due_unix_ms
        if due_unix_ms > draft.now_unix_ms:
            draft.wake_at(due_unix_ms)
        elif not draft.full and (free_slots > 0 or not due_unix_ms):
            free_slots -= bool(draft.isolate(volume.meta.id, _plan_schedule, draft, volume))


def _plan_first_drill(draft: Draft, volume: Volume) -> None:
    """Starts the automatic first drill, unless it could take resources from an app or raise a false alert."""
    service = _service_of(draft, volume)
    if service is None or volume.removing or not needs_first_drill(draft.store, volume):
        return
    if (recipe := RECIPES.get(service.spec.backup.recipe)) is not None and _has_capacity(draft, volume, service):
        can_start_alone = bool(recipe.ready) and not has_primary_probe(service.spec)
        with contextlib.suppress(Refused):
            _admit_drill(draft, volume, with_service=can_start_alone)


def _admit_drill(draft: Draft, volume: Volume, with_service: bool = True) -> None:
    """Plans a drill if it is allowed, or raises Refused.

    A drill gets no permission that its service lacks, so only the tenant's limits are checked.
    """
    cause = Cause("drill-backup", tenant_of(volume), volume.app)
    admit(draft, cause, partial(plan_drill, volume=volume, with_service=with_service))


def _has_capacity(draft: Draft, volume: Volume, service: Service) -> bool:
    store = draft.store
    snapshot = volume.backup_status.good.snapshot
    node = store.get(Node, volume.node_id) or Node()
    if RECIPES[service.spec.backup.recipe].in_memory:
        limit_bytes = service.spec.resources.memory_limit_bytes or node.description.memory_bytes
        if MEMORY_FACTOR * snapshot.dump_bytes > limit_bytes:
            return False
    scratch = Volume(meta=Meta(tenant=volume.meta.tenant))
    if volume.storage.driver == IMAGE:
        pool = volume.pool
        scratch.storage.size_bytes = volume.storage.size_bytes
    else:
        pool = DEFAULT_POOL
        scratch.storage.size_bytes = need_of_dump(snapshot).wanted_bytes
    pools = (candidate for candidate in node.description.storage.pools if candidate.name == pool)
    if sum(draft.pools.left_bytes(node.meta.id, pool) for pool in pools) < ROOM_FACTOR * scratch.storage.size_bytes:
        return False
    task = Task(meta=scratch.meta, spec=_isolated_spec(store, service, volume, ""))
    return not (own_volume_refusal(draft, scratch) or Quotas(store.table(Tenant), store.table(Task)).refusal(task))


def _plan_schedule(draft: Draft, volume: Volume) -> bool:
    """Returns whether a drill begins."""
    status = volume.backup_status
    policy = volume.backup
    next_due_unix_ms = parse(policy.drill_cron, policy.time_zone).next_after(draft.now_unix_ms)
    draft.edit(volume).backup_status.drill_due_unix_ms = next_due_unix_ms or 0
    if not status.drill_due_unix_ms or not status.HasField("good") or volume.removing or drill_of(draft.store, volume):
        return False
    try:
        _admit_drill(draft, volume)
    except Refused as refused:
        result = BackupResult(error=refused.message[:MESSAGE_CHARACTERS_MAX], finished_unix_ms=draft.now_unix_ms)
        draft.edit(volume).backup_status.drill.CopyFrom(BackupRun(restore=status.good.snapshot, result=result))
        return False
    return True


def drill_of(store: Store, volume: Volume) -> BackupRun | None:
    """Returns the volume's drill that is in progress, if any."""
    runs = (other.backup_status.run for other in store.table(Volume).where(is_drill))
    return next((run for run in runs if run.drill_of == volume.meta.id), None)


def plan_drill(draft: Draft, volume: Volume, with_service: bool = True) -> BackupRun:
    """Starts a drill of the last good backup, or returns the one in progress. Raises Refused before any change."""
    store = draft.store
    snapshot = volume.backup_status.good.snapshot
    name = full_name(volume)
    require_level(store, RECOVERY_LEVEL, "drills")
    if (run := drill_of(store, volume)) is not None:
        return run
    if not snapshot.id:
        raise Refused(f"volume {name} has no backup yet", Kind.NOT_POSSIBLE)
    if (node := store.get(Node, volume.node_id)) is None:
        raise Refused(f"volume {name} has no host", Kind.NOT_POSSIBLE)
    find_target(store, snapshot.target, tenant_of(volume))
    service = _service_of(draft, volume) if with_service else None
    loads_dump = with_service and snapshot.kind == DUMP
    if loads_dump and not any(hooks.HasField("load") for _, hooks in hooks_of(store, volume)):
        raise Refused(f"the backup is a dump, and no service of volume {name} can load it", Kind.NOT_POSSIBLE)
    run = BackupRun(id=draft.new_id(), target=snapshot.target, started_unix_ms=draft.now_unix_ms, restore=snapshot)
    run.drill_of = volume.meta.id
    run.load = loads_dump
    run.staged = service is not None
    meta = Meta(id=draft.new_id(), name=f"drill-{run.id[-_NAME_CHARACTERS:].lower()}", tenant=volume.meta.tenant)
    meta.created_unix_ms = draft.now_unix_ms
    meta.format = volume.meta.format
    scratch = Volume(meta=meta, app=(service or volume).app)
    scratch.backup_status.run.CopyFrom(run)
    scratch.backup_status.loading = run.staged
    if volume.storage.driver == IMAGE:
        scratch.storage.CopyFrom(volume.storage)
        scratch.storage.copies = 0
    bind(draft, scratch, node)
    draft.create(scratch)
    if service is not None:
        drill_service = draft.create(one_off_service(service, draft.new_id()))
        drill_service.spec.CopyFrom(_isolated_spec(store, service, volume, meta.name))
    return run


def _service_of(draft: Draft, volume: Volume) -> Service | None:
    """Returns the service to start in a drill.

    It prefers one that loads the dump, then one with other backup hooks, then one that writes to the volume.
    """
    hooks_by_service = {service.meta.id: hooks for service, hooks in hooks_of(draft.store, volume)}

    def rank(service: Service) -> tuple[bool, bool, bool, str]:
        hooks = hooks_by_service.get(service.meta.id)
        mounts = mounts_of(draft.store, service, volume)
        only_reads = all(mount.read_only for mount in mounts)
        return not (hooks and hooks.HasField("load")), hooks is None, only_reads, service.meta.name

    users = (service for service, _ in users_of(draft, volume) if not (service.removing or is_job(service.spec)))
    return min(users, key=rank, default=None)


def _isolated_spec(store: Store, service: Service, volume: Volume, scratch_name: str) -> ServiceSpec:
    """Returns the spec without network, devices or reservations, with other volumes empty and host paths read-only."""
    original_spec = spec_for(service, volume)
    targets = {mount.target for mount in mounts_of(store, service, volume)}
    spec = one_off_spec(ServiceSpec(resources=original_spec.resources))
    for name in ("cpu_reserved_millis", "memory_reserved_bytes", "devices"):
        spec.resources.ClearField(name)
    spec.container.CopyFrom(original_spec.container)
    for name in (*_HOST_ACCESS_FIELDS, "network_shared", "post_start", "pre_stop"):
        spec.container.ClearField(name)  # type: ignore[arg-type]
    unprivileged_capabilities = (
        capability
        for capability in original_spec.container.cap_add
        if not required_access(ContainerSpec(cap_add=[capability]))
    )
    spec.container.cap_add[:] = unprivileged_capabilities
    for mount in spec.container.mounts:
        if mount.target in targets:
            mount.source = scratch_name
        elif mount.kind == Mount.KIND_BIND:
            mount.read_only = True
        elif mount.kind in (Mount.KIND_VOLUME, Mount.KIND_REMOTE):
            mount.CopyFrom(Mount(kind=Mount.KIND_VOLUME, target=mount.target))
    has_hooks = any(other.meta.id == service.meta.id for other, _ in hooks_of(store, volume))
    if has_hooks:
        spec.backup.CopyFrom(service.spec.backup)
    spec.backup.volume = scratch_name
    return spec


def plan_drill_end(draft: Draft, scratch: Volume, run: BackupRun) -> None:
    """Removes the drill's service and `scratch` (changed in place), and records the result that `run` holds."""
    for service, _ in users_of(draft, scratch):
        draft.edit(service).removing = True
    scratch.removing = True
    scratch.backup_status.loading = False
    if (volume := draft.store.get(Volume, run.drill_of)) is not None and not (run.result.postponed or run.cancelled):
        status = draft.edit(volume).backup_status
        status.drill.CopyFrom(run)
        # The advice in the error must name the real volume.
        status.drill.result.error = run.result.error.replace(full_name(scratch), full_name(volume))
        if not run.result.error:
            status.restored.CopyFrom(run)
