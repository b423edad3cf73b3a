"""Holds what `doctor` has collected about the cluster, as input for the checks. Pure."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property

from proto import objects_pb2 as objects
from proto.accounts_pb2 import Account
from proto.control_pb2 import RaftStatusReply
from proto.data_backups_pb2 import BackupTarget
from proto.doctor_pb2 import ExamineReply
from proto.faults_pb2 import PlannerFault
from proto.http_pb2 import Certificate
from proto.maintenance_pb2 import Maintenance
from proto.webhooks_pb2 import Webhook


@dataclass(frozen=True)
class Answer:
    """Holds a host's reply and the offset of its clock from the asking host's."""

    reply: ExamineReply
    clock_offset_ms: float = 0.0
    clock_error_ms: float = 0.0  # uncertainty of the offset


@dataclass(frozen=True)
class ClusterFacts:
    """Holds the input of the cluster checks. `answers` maps a node id to its answer, or to why there is none."""

    nodes: Sequence[objects.Node]
    answers: Mapping[str, Answer | str]
    raft: RaftStatusReply
    services: Sequence[objects.Service]
    tasks: Sequence[objects.Task]
    now_unix_ms: int
    ca_left_ms: int | None = None
    rebalance_pending: bool = False  # a host came back after its tasks had been replaced elsewhere
    webhooks: Sequence[Webhook] = ()
    certificates: Sequence[Certificate] = ()
    volumes: Sequence[objects.Volume] = ()
    maintenances: Sequence[Maintenance] = ()
    backup_targets: Sequence[BackupTarget] = ()
    faults: Sequence[PlannerFault] = ()
    rehearsal: bool = False  # a rehearsal sends no webhooks, which is not a problem
    lacks_state: bool = False  # the voter that was asked has lost the state; its own finding says what to do
    accounts: Sequence[Account] = ()

    @cached_property
    def host_names(self) -> Mapping[str, str]:
        """Returns the name of each host by its id."""
        return {node.meta.id: node.meta.name for node in self.nodes}

    @cached_property
    def replies(self) -> Mapping[str, Answer]:
        """Returns the answers of the hosts that have answered, by node id."""
        return {node_id: answer for node_id, answer in self.answers.items() if isinstance(answer, Answer)}
