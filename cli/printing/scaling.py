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
    replicas: int, settings: objects_pb2.Autoscale, status: objects_pb2.Autoscaling, now_unix_ms: int
) -> str:
    """Formats the replica range, the latest evaluation and the latest change: "3 tasks of 2 to 10 by load; ..."."""
    text = f"{humanize.plural(replicas, 'task')} of {settings.replicas_min} to {settings.replicas_max} by load"
    if not status.state:
        return f"{text}; nothing is known of it yet"
    state = humanize.enum(objects_pb2.Autoscaling.State.DESCRIPTOR, status.state)
    text += f"; {state}, as of {humanize.age(status.looked_unix_ms, now_unix_ms)} ago: {status.message}"
    if status.changed_unix_ms:
        change = f"{status.replicas_before} to {status.replicas_after}"
        ago = humanize.age(status.changed_unix_ms, now_unix_ms)
        text += f"; changed from {change} {ago} ago: {status.changed_message}"
    return text
