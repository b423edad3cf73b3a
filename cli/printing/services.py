"""Formats a service's task count, ports and rollout. Pure."""

from __future__ import annotations

from cli.printing import humanize
from proto import objects_pb2

_Rollout = objects_pb2.Rollout


def format_desired_count(spec: objects_pb2.ServiceSpec) -> str:
    """Formats the desired task count, such as "3 wanted", "one on each host" or "to complete 5 times"."""
    if spec.kind == objects_pb2.SERVICE_KIND_JOB:
        return f"to complete {humanize.plural(spec.replicas, 'time')}"
    if spec.kind == objects_pb2.SERVICE_KIND_GLOBAL_JOB:
        return "to complete once on each host"
    return "one on each host" if spec.kind == objects_pb2.SERVICE_KIND_GLOBAL else f"{spec.replicas} wanted"


def format_port(port: objects_pb2.PortSpec) -> str:
    """Formats a port, such as "8080 -> 80/tcp", "192.0.2.1:8080 -> 80/tcp (host)", or "80/tcp" if unpublished."""
    address = f"[{port.host_ip}]:" if ":" in port.host_ip else f"{port.host_ip}:" if port.host_ip else ""
    mode = " (host)" if port.mode == objects_pb2.PortSpec.MODE_HOST else ""
    return (f"{address}{port.published} -> " if port.published else "") + f"{port.target}/{port.protocol}{mode}"


def format_rollout(service: objects_pb2.Service) -> str:
    """Returns the state of the service's latest rollout, or "current" if it has finished."""
    rollout = service.rollout
    if rollout.generation != service.generation or rollout.state in (_Rollout.STATE_UNSPECIFIED, _Rollout.STATE_DONE):
        return "current"
    if rollout.state == _Rollout.STATE_GOING:  # in progress; `back_to` is the revision that a rollback restores
        return "rolling back" if rollout.back_to else "rolling out"
    return humanize.enum(_Rollout.State.DESCRIPTOR, rollout.state)
