"""Decides whether an update stops a task before it starts the replacement. Pure."""

from __future__ import annotations

from daemon.state.tasks import named_volumes
from proto import objects_pb2 as objects


def stops_first(spec: objects.ServiceSpec) -> bool:
    """Returns whether a task must end before its replacement starts, as it has named volumes or is stateful."""
    return bool(named_volumes(spec)) or spec.HasField("stateful")
