"""Formats a service's autoscaling state."""

from __future__ import annotations

from cli.printing import humanize
from proto import objects_pb2


def scaling_row(service: objects_pb2.Service, now_unix_ms: int) -> str:
    """Returns the autoscaling summary, or "" if the service has a fixed replica count."""
    if not service.spec.HasField("autoscale"):
        return ""
    return format_scaling(service.spec.replicas, service.spec.autoscale, service.autoscaling, now_unix_ms)


def format_scaling(
    replicas: int, scale: objects_pb2.Autoscale, found: objects_pb2.Autoscaling, now_unix_ms: int
) -> str:
    """Formats the replica range, the latest evaluation and the latest change: "3 tasks of 2 to 10 by load; ..."."""
    text = f"{humanize.plural(replicas, 'task')} of {scale.replicas_min} to {scale.replicas_max} by load"
    if not found.state:
        return f"{text}; nothing is known of it yet"
    state = humanize.enum(objects_pb2.Autoscaling.State.DESCRIPTOR, found.state)
    text += f"; {state}, as of {humanize.age(found.looked_unix_ms, now_unix_ms)} ago: {found.message}"
    if found.changed_unix_ms:
        change = f"{found.replicas_before} to {found.replicas_after}"
        ago = humanize.age(found.changed_unix_ms, now_unix_ms)
        text += f"; changed from {change} {ago} ago: {found.changed_message}"
    return text
