"""After the faults, stores, containers and balancers come to agree, nothing is left over, and all loops work."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING

from proto import objects_pb2 as objects
from tests.disorder import judging, stored
from tests.disorder.sights import Sight
from tests.simulated.judge.record import Record, Rule

if TYPE_CHECKING:
    from tests.simulated.world.host import Host

Differences = Callable[[stored.Stored, Mapping[str, Sight]], list[str]]
CONVERGENCE_S_MAX = 120.0
LOOK_S_MIN, POLL_INTERVAL_S_MAX = 0.1, 2.0
SHOWN_MAX = 10


def converge(record: Record, differences: Differences | None = None) -> None:
    """`differences`: from what was asked for. Without it, tasks may be pending, starting or failing."""
    cluster, deadline_s, pause_s = record.cluster, record.now_s + CONVERGENCE_S_MAX, LOOK_S_MIN
    if Rule.CONVERGENCE in record.waived:
        return
    while (found := _look(record, differences)) and record.now_s < deadline_s:
        cluster.sleep(pause_s)
        pause_s = min(pause_s * 2, POLL_INTERVAL_S_MAX)
    record.check(Rule.CONVERGENCE, not found, f"after {CONVERGENCE_S_MAX:g} s: {'; '.join(found[:SHOWN_MAX])}")
    cluster.sleep(0)


def _look(record: Record, differences: Differences | None) -> list[str]:
    cluster = record.cluster
    members = [host for host in cluster.hosts if cluster.node(host) is not None]
    if not members:
        return []
    if not cluster.is_steady():
        return ["not every host is ready and follows the leader"]
    leading = cluster.leader().daemon.parts.voter.leadership.current
    found = [f"the leader's loop {name} fails: {failure.error}" for name, failure in leading.failing.items()]
    voters = (host for host in members if cluster.node(host).voter)
    stores = {host.name: stored.of(host.daemon.parts.voter.member.store) for host in voters}
    if found := found + stored.differences(stores):
        return found
    store = next(iter(stores.values()))
    sights = {host.name: _sight(record, host, store, strict=differences is not None) for host in members}
    return (differences or judging.inconsistencies)(store, sights) + _floating(record, store)


def _sight(record: Record, host: Host, store: stored.Stored, *, strict: bool) -> Sight:
    node_id = record.cluster.node(host).meta.id
    mine = [task for task in store.all(objects.Task) if task.node_id == node_id and task.address]
    # A task may wait for ever, as for its image, and has any part of its things meanwhile.
    starting = set() if strict else {task.meta.id for task in mine if task.status.state < objects.TASK_STATE_RUNNING}
    containers = host.containerd.containers
    without_network = {task.meta.id for task in mine if not task.networks}  # `network_mode: host` or `none`
    attached = set(host.kernel.interfaces) | starting | without_network
    volumes = store.all(objects.Volume)
    kept = {volume.meta.id for volume in volumes if any(copy.node_id == node_id for copy in volume.copies)}
    known = {task.meta.id for task in mine} | {volume.meta.id for volume in volumes}
    domain = store.all(objects.Cluster)[0].network.dns_domain
    services = (f"{service.meta.name}.{service.app}.{domain}" for service in store.all(objects.Service))
    names = [before + service for service in services for before in ("", "tasks.")]
    return Sight(
        tasks={
            "containers": {each for each in containers if each in record.lives or strict} | starting,
            "running containers": {each for each in record.lives if each in containers and containers[each].running}
            | starting,
            "network namespaces": attached,
        },
        strangers=[f"{each} has a hold, a mount or secrets" for each in sorted(host.disks.leftovers() - known)],
        veths=len(attached),
        spared=_spared(host, store, mine),
        volumes=host.disks.stored() - kept if strict else set(),
        names={name: set(host.kernel.resolve(name) or ()) for name in names if strict},
        backends={
            frontend.vip: {each.address for each in host.kernel.backends[service_id]}
            for service_id, frontend in host.kernel.frontends.items()
            if frontend.vip
        },
    )


def _spared(host: Host, store: stored.Stored, mine: list[objects.Task]) -> set[str]:
    """Services that a host with a partial view does not know and has no use for. Policies and routes are left out."""
    applied = host.kernel.applied
    if applied is None or not applied.local.partial:
        return set()
    networks = {each for task in mine for each in task.networks}
    needed = {task.service_id for task in store.all(objects.Task) if task.address and networks & {*task.networks}}
    needed |= {each.service_id for each in applied.endpoints}
    for service in store.all(objects.Service):
        if any(port.published and port.mode != port.MODE_HOST for port in service.spec.ports):
            needed.add(service.meta.id)
    return {service.meta.id for service in store.all(objects.Service)} - needed


def _floating(record: Record, store: stored.Stored) -> list[str]:
    names = {node.meta.id: node.meta.name for node in store.all(objects.Node)}
    leases = (lease for lease in store.all(objects.Lease) if lease.kind == lease.KIND_FLOATING_ADDRESS)
    due = {(names.get(lease.holder_id, ""), lease.meta.name.partition("/")[2]) for lease in leases}
    held = {(host.name, address) for host in record.cluster.hosts for address in host.kernel.floating}
    return [] if held == due else [f"floating addresses are at {sorted(held)}, and belong at {sorted(due)}"]
