"""Prepares a pending task for the scheduler (preconditions, image, volumes) and assigns it to a host. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace

from daemon.leader.orchestration.placement.following_volumes import failed_hosts, why_unavailable, without_broken
from daemon.leader.orchestration.placement.message_size import hosts_without_room
from daemon.leader.orchestration.placement.scheduler import Barred, Candidate
from daemon.node.errors import Refused
from daemon.state.claims import needs_claim, unavailable_reason
from daemon.state.cordons import is_temporarily_cordoned
from daemon.state.draft import Draft
from daemon.state.images import (
    SHARED,
    find_image,
    image_of_digest,
    is_to_be_pulled_again,
    missing_image,
    replaced_image,
    scopes_for,
)
from daemon.state.inheritance import inheritance_of
from daemon.state.permissions import permissions_of, scope_on
from daemon.state.rehearsal import is_rehearsal
from daemon.state.slots.companions import format_shared, is_companion, task_to_join
from daemon.state.slots.handover import waits_for_holder, waits_to_inherit
from daemon.state.slots.task_moves import is_move
from daemon.state.slots.task_revisions import set_init_digests
from daemon.state.tasks.lifecycle import alive, assigned, kept_on_disconnect, named_volumes, resumable, serving, wanted
from daemon.state.tasks.pending_reasons import PER_NODE_MAX, Refusal
from daemon.state.tasks.services import hosts_of_slots, is_global, is_job, is_ordered, network_of
from daemon.state.tasks.spec import spec_of
from daemon.state.volumes.first_data import sources_for, waits_for_first_data
from daemon.state.volumes.named import bind, leave_host, volume_of, without_lost_hosts
from proto import objects_pb2 as objects
from proto.rules.levels import LIFE_CYCLE_LEVEL
from raft.cluster_level import feature_level_of
from spec.nginx import names_nginx
from spec.rehearsal import HELD_BACK
from spec.volumes.storage import CSI

RETURN_WAIT_MS = 10_000  # counted from the last return of a host; longer than hosts pause between reconnects


def resolve_image(draft: Draft, service: objects.Service) -> objects.Service:
    """Records the image's digest in the service once it is known; until then its tasks stay pending."""
    if service.image_digest:
        return service
    image = find_image(draft.store, scopes_for(draft.store, service), service.spec.container.image)
    if image is None:
        return service
    updated_service = draft.edit(service)
    updated_service.image_digest = image.manifest_digest
    return updated_service


def candidate_of(
    draft: Draft, service: objects.Service, task: objects.Task, nodes: Mapping[str, objects.Node]
) -> Candidate | str:
    """Returns the scheduler's input for the task, or the reason why it must wait regardless of hosts."""
    reference = spec_of(task).container.image
    digest = task.image_digest or (service.image_digest if task.generation == service.generation else "")
    scopes = scopes_for(draft.store, task)
    image = image_of_digest(draft.store, scopes, digest) if digest else find_image(draft.store, scopes, reference)
    if image is None:
        name_exists = find_image(draft.store, scopes, reference) is not None
        return replaced_image(reference) if name_exists else missing_image(reference)
    if is_to_be_pulled_again(draft.store, image):
        return f"no host that is up has image {reference}; the leader pulls it again"
    if SHARED not in scopes:  # a host would look for it among the shared images too
        for init in spec_of(task).container.init_tasks:
            if init.image and not init.image_digest and find_image(draft.store, scopes, init.image) is None:
                return missing_image(init.image)
    if is_rehearsal(draft.store) and (target := _writable_remote(spec_of(task))):
        return f"{HELD_BACK}: it would write to the network volume at {target}"
    volumes = []
    for name in named_volumes(spec_of(task)):
        try:
            volume = volume_of(draft, task, name, nodes)
        except Refused as refused:
            return refused.message
        if volume is None:
            return f"volume {name} does not exist: deploy app {task.app} again to make it"
        if volume.storage.driver == CSI and is_rehearsal(draft.store):
            return f"{HELD_BACK}: volume {name} is from a CSI driver"
        if volume_problem := unavailable_reason(volume, nodes):
            return volume_problem
        volumes.append(volume)
    inheritance = inheritance_of(draft, service, task.slot, task, image)
    reason = (
        _waits_for_report(draft, task, nodes)
        or inheritance.why_heir_waits(nodes)
        or _waits_for_lower_slots(draft, task)
        or waits_for_holder(draft, task, volumes, nodes)
        or waits_for_first_data(draft, task, volumes, nodes)
    )
    if reason:
        return reason
    volumes = without_lost_hosts(volumes, nodes)
    anonymous_volumes = without_broken([*inheritance.volumes, *sources_for(draft, task, volumes)], volumes)
    volume_problems = (why_unavailable(draft, volume, nodes) for volume in anonymous_volumes)
    if volume_problem := next(filter(None, volume_problems), ""):
        return volume_problem
    data_host = inheritance.data_host(anonymous_volumes, nodes)
    home = data_host.node_id
    if home and is_temporarily_cordoned(nodes[home]):
        return f"waits for {nodes[home].meta.name}, which has its data and is in maintenance"
    if home and nodes[home].state == objects.NODE_STATE_DOWN:
        if not any(volume.node_id for volume in volumes):  # otherwise its named volumes decide the host
            return f"waits for {nodes[home].meta.name}, which has its data and may be back soon"
    elif data_host.holder is not None and not wanted(data_host.holder):
        return waits_to_inherit(data_host.holder, nodes)
    node_id = ""
    if is_global(spec_of(task)):
        node_id = next(iter(hosts_of_slots(draft.store, [task.slot], nodes)), "")
        if not node_id:
            return "its host has left the cluster"
    if task.move.node_id and not assigned(task):  # once it has arrived, it may move again
        node_id = task.move.node_id
        if node_id not in nodes:
            return "the target host has left the cluster"
    if not is_companion(spec_of(task)):
        barred = _barred_hosts(draft, task, volumes, nodes, node_id)
        return Candidate(task, image, volumes, node_id, home=home, barred=barred, anonymous=anonymous_volumes)
    owner = task_to_join(draft, task, nodes)
    if isinstance(owner, str):
        return owner
    for volume in volumes:
        if volume.node_id not in ("", owner.node_id):
            volume_host, owner_host = (
                nodes[node_id].meta.name if node_id in nodes else "" for node_id in (volume.node_id, owner.node_id)
            )
            return (
                f"volume {volume.meta.name} is on {volume_host or 'a host that is gone'}, and {owner.meta.name}, whose "
                f"{format_shared(spec_of(task))} it shares, on {owner_host}"
            )
    return Candidate(
        task,
        image,
        volumes,
        owner.node_id,
        owner.meta.id,
        barred=_barred_hosts(draft, task, volumes, nodes, owner.node_id),
        anonymous=anonymous_volumes,
    )


def as_last_resort(draft: Draft, candidate: Candidate, nodes: Mapping[str, objects.Node]) -> Candidate | None:
    """Returns the candidate for a second attempt, which accepts a host with a condition.

    A task that only moves gets none while its slot is still served from the old host.
    """
    task = candidate.task
    for old in filter(serving, draft.tasks_of(task.service_id, (task.slot,))):
        if is_move(task) or (old.node_id in nodes and nodes[old.node_id].availability == objects.AVAILABILITY_DRAINING):
            return None
    return replace(candidate, last_resort=True)


def _writable_remote(spec: objects.ServiceSpec) -> str:
    """Returns the target of the first writable remote mount; empty if there is none."""
    remotes = (mount for mount in spec.container.mounts if mount.kind == objects.Mount.KIND_REMOTE)
    return next((remote.target for remote in remotes if not remote.read_only), "")


def ignores_slots(spec: objects.ServiceSpec) -> bool:
    """Returns whether `candidate_of` gives the same result for all tasks of the spec that `begins_afresh` accepts."""
    return not (named_volumes(spec) or spec.HasField("stateful") or is_global(spec) or is_companion(spec))


def begins_afresh(draft: Draft, task: objects.Task) -> bool:
    """Returns whether the task takes over from no other, and no earlier task of its slot is left on a host."""
    service = draft.get(objects.Service, task.service_id) or objects.Service()
    return not task.HasField("move") and inheritance_of(draft, service, task.slot, task).is_empty


def unplaced_volumes(volumes: Iterable[objects.Volume]) -> list[objects.Volume]:
    """Returns the volumes that still need space in a pool."""
    return [volume for volume in volumes if not volume.node_id and needs_claim(volume)]


def _barred_hosts(
    draft: Draft,
    task: objects.Task,
    volumes: Sequence[objects.Volume],
    nodes: Mapping[str, objects.Node],
    only_node_id: str,
) -> Barred:
    """Returns the hosts that cannot take the task's spec or volumes. `only_node_id` limits the check of new volumes."""
    barred = (
        *hosts_without_room(draft, task, nodes),
        *_reserved_hosts(draft, task, volumes, nodes),
        *failed_hosts(draft, task),
    )
    if not (new_volumes := unplaced_volumes(volumes)):
        return barred
    hosts = [only_node_id] if only_node_id else nodes
    return (
        *barred,
        *((node_id, refusal) for node_id in hosts if (refusal := draft.pools.refusal(nodes[node_id], new_volumes))),
    )


def _reserved_hosts(
    draft: Draft, task: objects.Task, volumes: Sequence[objects.Volume], nodes: Mapping[str, objects.Node]
) -> Barred:
    """Returns the hosts whose `max_replicas_per_node` is used up by members that have their data there.

    Some of those members have no task at the moment, and a new member would keep them from ever starting again.
    """
    spec = spec_of(task)
    if not (spec.placement.per_node_max and spec.HasField("stateful") and volumes) or any(
        volume.node_id for volume in volumes
    ):
        return ()
    service = draft.get(objects.Service, task.service_id)
    stem = volumes[0].meta.name.rpartition(".")[0]
    table = draft.store.table(objects.Volume)
    running_slots = {other.slot for other in draft.tasks_of(task.service_id) if alive(other) and assigned(other)}
    slots_by_host: dict[str, set[int]] = {}
    if service is not None:
        for slot in range(1, service.spec.replicas + 1):
            slot_volume = table.unique("name", (task.meta.tenant, task.app, f"{stem}.{slot}"))
            if slot_volume is not None and slot_volume.node_id in nodes and slot != task.slot:
                slots_by_host.setdefault(slot_volume.node_id, set()).add(slot)
    reason = "the data of as many members as one host may have"
    remedy = "raise deploy.placement.max_replicas_per_node, have fewer replicas, or add a host"
    refusal = Refusal("reserved", f"has {reason}", f"have {reason}", remedy, hindrance=PER_NODE_MAX)
    return tuple(
        (host, refusal)
        for host, slots in slots_by_host.items()
        if len(slots) >= spec.placement.per_node_max and slots - running_slots
    )


def assign(
    draft: Draft,
    candidate: Candidate,
    node: objects.Node,
    lease: objects.Lease,
    address: str,
    devices: Sequence[objects.AllottedDevice] = (),
) -> None:
    """Assigns the task to the node, with its leased address and these devices."""
    task = candidate.task
    for new_lease in (lease, *draft.leases.devices(node, devices, task.meta.id)):
        draft.create(new_lease)
    for volume in candidate.volumes:
        current_volume = draft.get(objects.Volume, volume.meta.id) or volume
        if not current_volume.node_id or (current_volume.unchanged and not volume.node_id):
            # The node is the volume's first host, or replaces a lost one.
            bind(draft, leave_host(draft.edit(current_volume)), node)
    updated_task = draft.edit(task)
    updated_task.node_id = node.meta.id
    updated_task.address = address
    updated_task.permission_scope = scope_on(node.meta.id, task, draft.strictness, permissions_of(draft.store))
    updated_task.devices.extend(devices)
    updated_task.shares_with = candidate.shares_with
    updated_task.image_digest = candidate.image.manifest_digest
    service = draft.get(objects.Service, task.service_id) or objects.Service()
    inheritance_of(draft, service, task.slot, updated_task, candidate.image).pass_on()
    if feature_level_of(draft.store) >= LIFE_CYCLE_LEVEL and not is_job(spec_of(task)):
        updated_task.runs_nginx = candidate.image.runs_nginx or names_nginx(spec_of(task).container)
    digests = {}
    for position, init in enumerate(spec_of(task).container.init_tasks):
        if not init.image_digest and (image := find_image(draft.store, scopes_for(draft.store, task), init.image)):
            digests[position] = image.manifest_digest
    set_init_digests(draft, updated_task, digests)
    updated_task.vip = service.vip
    del updated_task.networks[:]
    for name in spec_of(task).networks:
        network = network_of(draft.store, task.meta.tenant, task.app, spec_of(task), name)
        if network is not None:
            updated_task.networks.append(network.meta.id)
    updated_task.status.state = objects.TASK_STATE_ASSIGNED
    updated_task.status.message = ""
    updated_task.status.hindrances[:] = ()


def _waits_for_report(draft: Draft, task: objects.Task, nodes: Mapping[str, objects.Node]) -> str:
    """Returns a reason to wait if a returned host has yet to report whether the slot's lost task still runs,
    or if many hosts are returning. The first of them would otherwise get the tasks of all others."""
    for lost_task in draft.resumable_tasks.get((task.service_id, task.slot, task.run), ()):
        other = draft.get(objects.Task, lost_task.meta.id)
        node = nodes.get(lost_task.node_id)
        if other is None or node is None or not resumable(other):
            continue
        if node.state != objects.NODE_STATE_DOWN:
            return f"waits until {node.meta.name} has reported whether the previous task is still running"
        returned_unix_ms = draft.mass_return_unix_ms
        if 0 < returned_unix_ms <= draft.now_unix_ms < returned_unix_ms + RETURN_WAIT_MS:
            draft.wake_at(returned_unix_ms + RETURN_WAIT_MS)
            return f"waits a moment for {node.meta.name}, since other hosts are returning"
    return ""


def _waits_for_lower_slots(draft: Draft, task: objects.Task) -> str:
    def is_ready(slot: int) -> bool:
        return any(serving(other) or kept_on_disconnect(other) for other in draft.tasks_of(task.service_id, (slot,)))

    lower_slots = range(1, task.slot) if is_ordered(spec_of(task)) else ()
    unready_slot = next((slot for slot in lower_slots if not is_ready(slot)), None)
    if unready_slot is None:
        return ""
    reason = f"waits until {task.service}.{unready_slot} is ready: its tasks start one after the other"
    if not any(map(assigned, draft.tasks_of(task.service_id, (task.slot,)))):
        return reason
    service = draft.get(objects.Service, task.service_id)
    if service is not None and service.spec.stateful.unordered_restarts:
        return ""
    return f"{reason}; `stateful: {{restart: unordered}}` lets a task restart out of turn"
