"""Creates maintenance runs, and applies operators' commands to them. Pure.

A run patches, reboots or upgrades a set of hosts in turn. It is open until it has ended, and a host is open (OPEN)
until it is done or skipped.
"""

from __future__ import annotations

import fnmatch
import re
from collections.abc import Iterable, Mapping

from daemon.node.errors import Kind, Refused
from daemon.node.host.conditions import REBOOT_NEEDED, SECURITY_UPDATES
from daemon.state.cordons import remove_cordon
from daemon.state.draft import Draft
from proto import maintenance_pb2 as maintenance
from proto import objects_pb2 as objects
from proto.maintenance_pb2 import Maintenance, MaintenanceHost, MaintenanceSpec, SteerMaintenanceRequest
from raft.store import Store
from spec.maintenance.runs import HOSTS_MAX, action_text, has_ended, hosts_in, step_of, step_text
from spec.maintenance.upgrades import untouched_hosts

OPEN_RUNS_MAX = 10
ENDED_RUNS_KEPT_MAX = 30
OPEN = (MaintenanceHost.STATE_WAITING, MaintenanceHost.STATE_RUNNING, MaintenanceHost.STATE_FAILED)
RUN_ONCE_STEPS = (maintenance.MAINTENANCE_STEP_ACTION, maintenance.MAINTENANCE_STEP_REBOOT)
_CONDITIONS = {maintenance.ONLY_IF_REBOOT_NEEDED: REBOOT_NEEDED, maintenance.ONLY_IF_SECURITY_UPDATES: SECURITY_UPDATES}
_LABEL = re.compile(r"(?:node\.labels\.)?(.+?)\s*(==?|!=)\s*(.*)", re.DOTALL)


def open_runs(store: Store) -> list[Maintenance]:
    """Returns the runs that have not ended, oldest first."""
    return sorted((run for run in store.table(Maintenance) if not has_ended(run)), key=lambda run: run.number)


def selected_nodes(store: Store, spec: MaintenanceSpec) -> list[objects.Node]:
    """Returns the nodes that the spec selects, sorted by name. Raises Refused if a selector matches none."""
    nodes = sorted(store.table(objects.Node), key=lambda node: node.meta.name)
    if spec.hosts:
        by_name = {node.meta.name: node for node in nodes}
        ids = {node.meta.id for selector in spec.hosts for node in _selected(by_name, selector)}
        nodes = [node for node in nodes if node.meta.id in ids]
    return nodes


def chosen_nodes(store: Store, spec: MaintenanceSpec) -> list[objects.Node]:
    """Returns the selected nodes that meet the spec's condition, such as needing a reboot. Raises Refused."""
    required_kinds = {_CONDITIONS[spec.only_if]} if spec.only_if else set()
    if spec.reboot_if_needed and not action_text(spec):
        required_kinds.add(REBOOT_NEEDED)
    nodes = [
        node
        for node in selected_nodes(store, spec)
        if required_kinds <= {condition.kind for condition in node.conditions}
    ]
    if len(nodes) > HOSTS_MAX:
        raise Refused(f"a run takes at most {HOSTS_MAX} hosts; choose some with --hosts", Kind.EXHAUSTED)
    return nodes


def _selected(nodes: Mapping[str, objects.Node], selector: str) -> list[objects.Node]:
    """Returns the hosts that have any of the selector's names and all of its labels."""
    labels = []
    matched_names = set[str]()
    for term in map(str.strip, selector.split(",")):
        if label := _LABEL.fullmatch(term):
            labels.append(label.groups())
        elif names := [term] if term in nodes else fnmatch.filter(nodes, term):
            matched_names.update(names)
        else:
            raise Refused(f"there is no host {term!r}; `fairway host ls` lists them", Kind.NOT_FOUND)
    matches = [nodes[name] for name in matched_names or nodes]
    for key, operator, value in labels:
        matches = [node for node in matches if (node.meta.labels.get(key) == value) == (operator != "!=")]
    if not matches:
        raise Refused(f"no host matches {selector!r}; `fairway host ls -o wide` shows the labels", Kind.NOT_FOUND)
    return matches


def create_run(
    draft: Draft, run_id: str, spec: MaintenanceSpec, nodes: Iterable[objects.Node], started_by: str
) -> Maintenance:
    """Creates a run; call it at most once per draft. Raises Refused (EXHAUSTED)."""
    if len(open_runs(draft.store)) >= OPEN_RUNS_MAX:
        raise Refused(f"{OPEN_RUNS_MAX} runs are open; resume or abort some: fairway maintenance ls", Kind.EXHAUSTED)
    runs = sorted(draft.store.table(Maintenance), key=lambda run: run.number)
    for old_run in [run for run in runs if has_ended(run)][:-ENDED_RUNS_KEPT_MAX]:
        draft.delete(old_run)
    number = runs[-1].number + 1 if runs else 1
    run = draft.create(
        Maintenance(
            meta=objects.Meta(id=run_id, name=f"run-{number}", tenant="default", format=1),
            number=number,
            spec=spec,
            hosts=[MaintenanceHost(node_id=node.meta.id, name=node.meta.name) for node in nodes],
            started_by=started_by,
        )
    )
    for earlier_run in open_runs(draft.store):
        _supersede(draft, earlier_run, run)
    return run


def _supersede(draft: Draft, earlier_run: Maintenance, later_run: Maintenance) -> None:
    """Skips the hosts of an earlier upgrade run that a later run also upgrades, so that they are not downgraded."""
    if later_run.number <= earlier_run.number or not (
        earlier_run.spec.HasField("package") and later_run.spec.HasField("package")
    ):
        return
    run = draft.edit(earlier_run)
    reason = f"superseded by {later_run.meta.name}"
    node_ids = {
        host.node_id
        for host in hosts_in(later_run, MaintenanceHost.STATE_DONE, *(() if has_ended(later_run) else OPEN))
    }
    superseded_hosts = [host for host in untouched_hosts(run) if host.node_id in node_ids]
    for host in superseded_hosts:
        end_host(draft, run, host, MaintenanceHost.STATE_SKIPPED, reason)
    if superseded_hosts and not hosts_in(run, *OPEN):
        end_run(draft, run, Maintenance.STATE_ABORTED, reason)


def release(draft: Draft, run: Maintenance, host: MaintenanceHost) -> None:
    """Removes the cordon that the run has put on the host, and leaves any other cordon in place."""
    node = draft.get(objects.Node, host.node_id)
    if node is not None and any(cordon.holder == run.meta.id for cordon in node.cordons):
        remove_cordon(draft.edit(node), run.meta.id)


def end_host(
    draft: Draft, run: Maintenance, host: MaintenanceHost, state: MaintenanceHost.State.ValueType, reason: str = ""
) -> None:
    """Ends the host's attempt and removes its cordon in the same transaction."""
    release(draft, run, host)
    host.state = state
    host.message = reason
    host.ended_unix_ms = draft.now_unix_ms
    host.blocked_since_unix_ms = 0
    # A failed host keeps these records, so that its next attempt waits for the same tasks.
    if state != MaintenanceHost.STATE_FAILED:
        del host.slots[:]
        del host.healthy_before[:]


def abort(draft: Draft, run: Maintenance, reason: str) -> None:
    for host in hosts_in(run, MaintenanceHost.STATE_WAITING, MaintenanceHost.STATE_RUNNING):
        keeps_running = host.state == MaintenanceHost.STATE_RUNNING and step_of(host) in RUN_ONCE_STEPS
        detail = f"; its {step_text(step_of(host))} is not stopped" if keeps_running else ""
        end_host(draft, run, host, MaintenanceHost.STATE_SKIPPED, f"the run was aborted{detail}")
    end_run(draft, run, Maintenance.STATE_ABORTED, reason)


def end_run(draft: Draft, run: Maintenance, state: Maintenance.State.ValueType, message: str) -> None:
    run.state = state
    run.message = message
    run.ended_unix_ms = draft.now_unix_ms
    run.sealed_script = b""


def steer(draft: Draft, request: SteerMaintenanceRequest, actor: str) -> Maintenance:
    """Pauses, resumes or aborts a run, or skips a host, and returns the updated run. Raises Refused."""
    stored_run = draft.store.get(Maintenance, request.run) or draft.store.table(Maintenance).unique("name", request.run)
    if stored_run is None:
        raise Refused(f"there is no run {request.run!r}; `fairway maintenance ls` lists them", Kind.NOT_FOUND)
    if has_ended(stored_run):
        raise Refused(f"{stored_run.meta.name} has ended", Kind.NOT_POSSIBLE)
    run = draft.edit(stored_run)
    match request.verb:
        case SteerMaintenanceRequest.VERB_PAUSE:
            if run.state != Maintenance.STATE_PAUSED:
                run.state = Maintenance.STATE_PAUSED
                run.message = f"paused by {actor}"
            run.paused_by_operator = True
        case SteerMaintenanceRequest.VERB_RESUME:
            for host in hosts_in(run, MaintenanceHost.STATE_FAILED):
                host.state = MaintenanceHost.STATE_WAITING
                host.message = ""
            run.state = Maintenance.STATE_RUNNING
            run.message = ""
            run.paused_by_operator = False
            for later_run in draft.store.table(Maintenance):  # covers hosts that were busy when the later run began
                _supersede(draft, stored_run, later_run)
        case SteerMaintenanceRequest.VERB_SKIP:
            _skip(draft, run, request.host, actor)
        case SteerMaintenanceRequest.VERB_ABORT:
            abort(draft, run, f"aborted by {actor}")
        case _:
            raise Refused("a run can be paused, resumed or aborted, or skip a host")
    return run


def _skip(draft: Draft, run: Maintenance, name: str, actor: str) -> None:
    host = next((host for host in hosts_in(run, *OPEN) if name in (host.name, host.node_id)), None)
    if host is None:
        raise Refused(f"{run.meta.name} has nothing left to do on {name!r}", Kind.NOT_FOUND)
    node = draft.get(objects.Node, host.node_id)
    is_ready = node is not None and node.state == objects.NODE_STATE_READY
    if host.state == MaintenanceHost.STATE_RUNNING and step_of(host) in RUN_ONCE_STEPS and is_ready:
        raise Refused(
            f"the {step_text(step_of(host))} of {host.name} is in progress, so no other host can be spared; wait for "
            "its end, or abort the run",
            Kind.NOT_POSSIBLE,
        )
    detail = f" after: {host.message}" if host.state == MaintenanceHost.STATE_FAILED else ""
    end_host(draft, run, host, MaintenanceHost.STATE_SKIPPED, f"skipped by {actor}{detail}")
    if not run.paused_by_operator and not hosts_in(run, MaintenanceHost.STATE_FAILED):
        run.state = Maintenance.STATE_RUNNING
        run.message = ""
