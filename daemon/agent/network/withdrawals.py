"""Tracks how far other hosts have taken this host's tasks out of balancing, as the leader last reported. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

from proto.host_pb2 import HostInstruction


@dataclass(frozen=True)
class Withdrawals:
    """Holds the revision that all live hosts have applied, and later revisions for single services, by service id."""

    of_all: int = 0
    of_services: Mapping[str, int] = field(default_factory=dict)

    @classmethod
    def told_by(cls, instruction: HostInstruction) -> Withdrawals:
        """Reads the revisions from a message of the leader."""
        return cls(instruction.cluster_network_revision, dict(instruction.service_revisions))

    def cover(self, service_id: str, withdrawn_at: int | None) -> bool:
        """Returns whether all live hosts have stopped sending to a task; see `HostView.withdrawn_at`."""
        return withdrawn_at is not None and max(self.of_all, self.of_services.get(service_id, 0)) >= withdrawn_at
