"""Creates and removes volumes and networks that belong to no app, which files refer to as `external`. Pure."""

from __future__ import annotations

from daemon.node.errors import Kind, Refused
from daemon.state.allocator import LeasePool, leases_held_by
from daemon.state.draft import Draft
from daemon.state.lookup import find_node
from daemon.state.quota import check_volumes
from daemon.state.services import Part, external_ids, external_name
from daemon.state.storage_changes import require_level
from daemon.state.trash import mark_removed
from daemon.state.volumes import bind
from daemon.workloads.commands.volume_schedules import check_schedule
from proto import objects_pb2 as objects
from proto.standalone_pb2 import StandalonePart
from raft.store import Store
from raft.view import caller_view
from spec.app import part_name_problem
from spec.volumes.storage import full_name, standalone_problems, with_explicit_file_system
from spec.volumes.trash import in_trash, is_named

NO_APP = ""


def plan_create_part(draft: Draft, tenant: str, asked: StandalonePart) -> bool:
    """Creates it, and returns whether it existed already. Raises Refused: INVALID, or CONFLICT over the name."""
    if problem := part_name_problem(asked.name):
        raise Refused(f"{_kind_name(asked)} {problem}")
    if problems := standalone_problems(asked.storage):
        raise Refused("; ".join(map(str, problems)))
    for part in _parts(draft.store, asked):
        if part.meta.tenant == tenant and external_name(part) == asked.name:
            if (
                isinstance(part, objects.Volume)
                and asked.HasField("storage")
                and part.storage != with_explicit_file_system(asked.storage)
            ):
                raise Refused(f"volume {asked.name} exists with other options", Kind.CONFLICT)
            if isinstance(part, objects.Volume) and asked.HasField("backup") and part.backup != asked.backup:
                advice = f"`fairway volume backup {full_name(part)} --to TARGET --schedule CRON` changes them"
                raise Refused(f"volume {asked.name} exists with other settings for backups; {advice}", Kind.CONFLICT)
            if part.app == NO_APP:
                return True
            raise Refused(f"app {part.app} has a {_kind_name(asked)} {asked.name} already; use that one", Kind.CONFLICT)
    if not asked.network:
        _create_volume(draft, tenant, asked)
        return False
    meta = objects.Meta(
        id=draft.new_id(),
        name=asked.name,
        tenant=tenant,
        labels=asked.labels,
        created_unix_ms=draft.now_unix_ms,
        format=1,
    )
    network = objects.Network(meta=meta, app=NO_APP, shared_name=asked.name, internal=asked.internal)
    lease, network.ordinal = LeasePool(draft.store).network_ordinal(network.meta.id)
    draft.create(lease)
    draft.create(network)
    return False


def _create_volume(draft: Draft, tenant: str, asked: StandalonePart) -> None:
    volume = new_volume(draft, tenant, asked.name)
    volume.meta.labels.update(asked.labels)
    if asked.HasField("storage"):
        volume.storage.CopyFrom(with_explicit_file_system(asked.storage))
    if asked.HasField("backup"):
        check_schedule(draft, volume, asked.backup)
        volume.backup.CopyFrom(asked.backup)
    if asked.node:
        bind(draft, volume, find_node(draft.store, asked.node))
    if asked.HasField("storage"):
        require_level(draft, volume.storage)


def new_volume(draft: Draft, tenant: str, name: str) -> objects.Volume:
    """Adds a volume without an app to the draft. Raises Refused."""
    if problem := part_name_problem(name):
        raise Refused(f"volume {problem}")
    if any(volume.meta.tenant == tenant and external_name(volume) == name for volume in draft.volumes()):
        raise Refused(f"there is a volume {name} already", Kind.CONFLICT)
    check_volumes(draft.store, tenant, 1)
    meta = objects.Meta(id=draft.new_id(), name=name, tenant=tenant, created_unix_ms=draft.now_unix_ms, format=1)
    return draft.create(objects.Volume(meta=meta, app=NO_APP, shared_name=name))


def plan_remove_part(draft: Draft, asked: StandalonePart) -> None:
    """Removes a network, or a volume with its data. Raises Refused: NOT_FOUND, or NOT_POSSIBLE while it is in use."""
    parts = _parts(caller_view(draft.store), asked)
    part = next((part for part in parts if part.app == NO_APP and part.meta.name == asked.name), None)
    if part is None:
        owner = next(
            (part.app for part in parts if asked.name in (external_name(part), f"{part.app}/{part.meta.name}")), ""
        )
        hint = f"; it belongs to app {owner}, and goes with that: `fairway rm {owner} --volumes`" if owner else ""
        raise Refused(f"there is no {_kind_name(asked)} {asked.name!r} of its own{hint}", Kind.NOT_FOUND)
    if user := external_ids(draft.store).get(part.meta.id):
        raise Refused(
            f"{_kind_name(asked)} {asked.name} is used by {user}; remove that service first", Kind.NOT_POSSIBLE
        )
    if isinstance(part, objects.Volume):
        if in_trash(part):
            raise Refused(f"volume {asked.name} was set aside by a failover, and needs --force", Kind.NOT_POSSIBLE)
        mark_removed(draft, draft.edit(part))
        return
    for lease in leases_held_by(draft.store, part.meta.id):
        draft.delete(lease)
    draft.delete(part)


def _parts(store: Store, asked: StandalonePart) -> list[Part]:
    return [*store.table(objects.Network)] if asked.network else [*store.table(objects.Volume).where(is_named)]


def _kind_name(asked: StandalonePart) -> str:
    return "network" if asked.network else "volume"
