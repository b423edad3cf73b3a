"""Defines the steps of a host's maintenance, their order, and which of them a run needs. Pure.

A run usually drains a host before its action. If it `drains_only_for_reboot`, as a patch does, the action comes first,
and the host is drained only if it then needs a reboot.
"""

from __future__ import annotations

from copy import deepcopy
from typing import TypeAlias

from proto import maintenance_pb2 as maintenance
from proto.maintenance_pb2 import MaintenanceHost, MaintenanceSpec
from spec.maintenance.runs import action_text, drains_only_for_reboot, may_reboot, step_of

Step: TypeAlias = maintenance.MaintenanceStep.ValueType
PREFLIGHT = maintenance.MAINTENANCE_STEP_PREFLIGHT  # wait until the cluster can spare the host
CORDON = maintenance.MAINTENANCE_STEP_CORDON
DRAIN = maintenance.MAINTENANCE_STEP_DRAIN
HAND_OVER = maintenance.MAINTENANCE_STEP_HAND_OVER  # transfer the leadership to another host
ACTION = maintenance.MAINTENANCE_STEP_ACTION  # run the command, script, patch or upgrade
RECHECK = maintenance.MAINTENANCE_STEP_RECHECK  # check that a reboot is needed and still safe
REBOOT = maintenance.MAINTENANCE_STEP_REBOOT
VERIFY = maintenance.MAINTENANCE_STEP_VERIFY  # wait until the host works again
CHECK = maintenance.MAINTENANCE_STEP_CHECK  # run the operator's check command
UNCORDON = maintenance.MAINTENANCE_STEP_UNCORDON
CONFIRM = maintenance.MAINTENANCE_STEP_CONFIRM  # check that a patch is in effect and the apps are healthy

_DRAIN_FIRST = (PREFLIGHT, CORDON, DRAIN, HAND_OVER, ACTION, RECHECK, REBOOT, VERIFY, CHECK, UNCORDON)
_ACTION_FIRST = (PREFLIGHT, ACTION, RECHECK, CORDON, DRAIN, HAND_OVER, REBOOT, VERIFY, CHECK, UNCORDON, CONFIRM)


def _order(spec: MaintenanceSpec) -> tuple[Step, ...]:
    return _ACTION_FIRST if drains_only_for_reboot(spec) else _DRAIN_FIRST


def next_step(spec: MaintenanceSpec, host: MaintenanceHost) -> Step | None:
    """Returns the step that follows the host's current one, or None if the host is done."""
    order = _order(spec)
    return next((step for step in order[order.index(step_of(host)) + 1 :] if needs(spec, host, step)), None)


def needs(spec: MaintenanceSpec, host: MaintenanceHost, step: Step) -> bool:
    """Returns whether the host needs the step, given what it has completed."""
    needs_action = bool(action_text(spec)) and ACTION not in host.completed
    needs_reboot = may_reboot(spec) and REBOOT not in host.completed
    needed = {
        ACTION: needs_action,
        RECHECK: needs_reboot,
        REBOOT: needs_reboot,
        CHECK: bool(spec.check),
        CONFIRM: spec.patch,
    }
    if drains_only_for_reboot(spec):
        needed |= dict.fromkeys((CORDON, DRAIN, HAND_OVER), needs_reboot)
        # `slots` has the slots that an earlier attempt drained, whose tasks must become ready again.
        needed[UNCORDON] = has_taken(host, CORDON) or bool(host.slots)
    else:
        needed |= {DRAIN: (needs_action or needs_reboot) and not spec.no_drain, HAND_OVER: needs_action or needs_reboot}
    return needed.get(step, True)


def stays_schedulable(spec: MaintenanceSpec) -> bool:
    """Returns whether the step CORDON leaves the host uncordoned, so that failed tasks can restart during an upgrade.

    The step is still recorded, since a leader before 0.19.0 counts the deadline from it.
    """
    return spec.HasField("package") and spec.no_drain and not may_reboot(spec)


def has_taken(host: MaintenanceHost, step: Step) -> bool:
    """Returns whether the host has begun the step in its last attempt."""
    return any(record.step == step for record in host.steps)


def hands_over(spec: MaintenanceSpec, host: MaintenanceHost) -> bool:
    """Returns whether the host must transfer the Raft leadership in its current step."""
    return step_of(host) == HAND_OVER or (step_of(host) == RECHECK and not drains_only_for_reboot(spec))


def spec_for_cluster(spec: MaintenanceSpec, host_count: int) -> MaintenanceSpec:
    """Returns the options for a run that starts in a cluster of this size.

    The only host of a cluster cannot get a new kernel without downtime, so a patch needs no --allow-downtime there.
    Requiring the flag would be harmful, since it would stay in a schedule after the cluster has grown.
    """
    if not spec.patch or host_count > 1:
        return spec
    lenient = deepcopy(spec)
    lenient.allow_downtime = True
    return lenient


def spec_in_force(spec: MaintenanceSpec, host: MaintenanceHost) -> MaintenanceSpec:
    """Returns the options that decide whether the host may take its current step.

    An action that runs before the drain is not delayed by obstacles that would block only a reboot.
    """
    if drains_only_for_reboot(spec) and step_of(host) in (PREFLIGHT, ACTION):
        return MaintenanceSpec(no_drain=True)
    return spec
