"""Formats a "planner fault", in the wording that all outputs use.

A planner is a controller that computes what should happen to stored objects, such as services. A fault is an error that
makes it skip one object.
"""

from __future__ import annotations

from proto.faults_pb2 import PlannerFault

ADVICE = (
    "other objects are not affected; undo the last change to it, or remove it. fairwayd's log on {hosts} has the "
    "details"
)


def fault_message(fault: PlannerFault) -> str:
    hosts_text = f" on {', '.join(fault.hosts)}" if fault.hosts else ""
    tenant = "" if fault.meta.tenant in ("", "default") else f" of tenant {fault.meta.tenant}"
    return (
        f"{fault.subject_kind} {fault.subject}{tenant} cannot be planned ({fault.planner}{hosts_text}): {fault.error}"
    )


def fault_advice(fault: PlannerFault) -> str:
    return ADVICE.format(hosts=fault.hosts[0] if fault.hosts else "the leader")
