"""Tracks whether all hosts have taken this host's tasks out of load balancing, as the leader last reported. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

from proto.host_pb2 import HostInstruction


@dataclass(frozen=True)
class Withdrawals:
    """Holds the revisions of the cluster state that all live hosts have applied.

    `of_all` is valid for every service. `of_services` has later revisions for individual services, by service id.
    """

    of_all: int = 0
    of_services: Mapping[str, int] = field(default_factory=dict)

    @classmethod
    def from_instruction(cls, instruction: HostInstruction) -> Withdrawals:
        """Reads the revisions from a message of the leader."""
        return cls(instruction.cluster_network_revision, dict(instruction.service_revisions))

    def cover(self, service_id: str, withdrawn_at: int | None) -> bool:
        """Returns whether all live hosts have stopped sending to a task.

        `withdrawn_at` is the revision that took the task out of load balancing, or None if it is still in.
        """
        return withdrawn_at is not None and max(self.of_all, self.of_services.get(service_id, 0)) >= withdrawn_at
