"""The cluster model with maintenance: the real planners, and hosts that run what they are asked to."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from daemon.operations.maintenance import steps
from daemon.operations.maintenance.plan import answer_key, in_progress, may_start_program, plan_runs
from daemon.operations.maintenance.runs import chosen_nodes, create_run, open_runs, steer
from daemon.operations.maintenance.safety import VoterHealth
from daemon.state.draft import Draft
from daemon.workloads.commands.nodes import plan_update_node
from proto import control_pb2 as control
from proto import objects_pb2 as objects
from proto.maintenance_pb2 import Maintenance, MaintenanceSpec, ProgramStatus, SteerMaintenanceRequest, VerifyHostReply
from proto.rules.levels import FEATURE_LEVEL
from spec.maintenance.runs import step_of, step_text
from tests.daemon.cluster_model import ClusterModel
from tests.daemon.plans import transaction_of

READY, DOWN = objects.NODE_STATE_READY, objects.NODE_STATE_DOWN


class Maintained(ClusterModel):
    """The first three hosts vote, and host-1 leads. `ran`: (host, step) of each program that was started."""

    def __init__(self, node_count: int = 3) -> None:
        super().__init__(node_count)
        self.change(lambda draft: setattr(draft.edit(self.cluster), "feature_level", FEATURE_LEVEL))
        self.voters = frozenset(f"node-host-{number}" for number in range(1, 4 if node_count > 2 else 2))
        self.leader_id = "node-host-1"
        self.ran: list[tuple[str, str]] = []
        self.exit_codes: dict[tuple[str, str], int] = {}
        self.verified = VerifyHostReply()
        self.reboot_ms = 3_000
        self._programs: dict[Any, ProgramStatus] = {}
        self._back_unix_ms: dict[str, int] = {}

    @property
    def cluster(self) -> objects.Cluster:
        return next(iter(self.store.table(objects.Cluster)))

    @property
    def nodes(self) -> dict[str, objects.Node]:
        return {node.meta.id: node for node in self.store.table(objects.Node)}

    @property
    def run(self) -> Maintenance:
        return max(self.store.table(Maintenance), key=lambda run: run.number)

    def cordoned(self) -> list[str]:
        return sorted(n.meta.name for n in self.nodes.values() if n.availability != objects.AVAILABILITY_ACTIVE)

    def change(self, change: Callable[[Draft], object]) -> None:
        draft = Draft(self.store, self.now_unix_ms, self.new_id)
        change(draft)
        if len(builder := draft.builder()):
            self.apply(builder)

    def start(self, **fields: Any) -> None:
        spec = MaintenanceSpec(**fields)
        self.change(lambda draft: create_run(draft, self.new_id(), spec, chosen_nodes(self.store, spec), "ann"))

    def steer(self, verb: str, host: str = "") -> None:
        request = SteerMaintenanceRequest(run=self.run.meta.name, verb=f"VERB_{verb.upper()}", host=host)
        self.change(lambda draft: steer(draft, request, "ann"))

    def set_availability(self, host: str, word: str, reason: str = "") -> None:
        request = control.UpdateNodeRequest(node=host, availability=f"AVAILABILITY_{word.upper()}", reason=reason)
        if len(builder := transaction_of(plan_update_node, Draft(self.store, self.now_unix_ms, str), request, "bob")):
            self.apply(builder)

    def maintain(self) -> None:
        """One round of the leader's loop."""
        for name, unix_ms in list(self._back_unix_ms.items()):
            if unix_ms <= self.now_unix_ms:
                del self._back_unix_ms[name]
                self.change_node(name, state=READY)
        answers = {answer_key(run, host): self._answer(run, host) for run, host in in_progress(open_runs(self.store))}
        consensus = VoterHealth(self.leader_id, self.voters, self._healthy())
        self.change(lambda draft: plan_runs(draft, consensus, answers))

    def tick(self) -> None:
        self.maintain()
        self.plan()
        self.host_step()
        self.now_unix_ms += 1_100

    def until(self, reached: Callable[[], object], each: Callable[[], object] = lambda: None) -> None:
        for _ in range(600):
            if reached():
                return
            self.tick()
            each()
        raise AssertionError(f"it does not get there: {self.run}")

    def finish(self, each: Callable[[], object] = lambda: None) -> Maintenance:
        """Until the last run has ended or paused."""
        self.until(lambda: self.run.state != Maintenance.STATE_RUNNING, each)
        return self.run

    def reach(self, step: int) -> None:
        self.until(lambda: any(step_of(host) == step for _, host in in_progress([self.run])))

    def _healthy(self) -> frozenset[str]:
        return frozenset(each for each in self.voters if self.nodes[each].state == READY)

    def _answer(self, run: Maintenance, host: Any) -> steps.Answer:
        step, key = step_of(host), answer_key(run, host)
        if host.node_id not in self.nodes or self.nodes[host.node_id].state != READY:
            return "it does not answer"
        if step == steps.HAND_OVER and host.node_id == self.leader_id:
            self.leader_id = min(self._healthy() - {host.node_id}, default=self.leader_id)
        if step not in (steps.ACTION, steps.REBOOT, steps.CHECK):
            return self.verified
        if key in self._programs:
            return self._programs[key]
        if not may_start_program(self.store, run, host, VoterHealth(self.leader_id, self.voters, self._healthy())):
            return ProgramStatus(state=ProgramStatus.STATE_NOT_STARTED)
        self.ran.append((host.name, step_text(step)))
        status = self._programs[key] = ProgramStatus(
            state=ProgramStatus.STATE_EXITED, exit_code=self.exit_codes.get(self.ran[-1], 0)
        )
        if step == steps.REBOOT and not status.exit_code:
            status.rebooted = True
            self.change_node(host.name, state=DOWN)
            self._back_unix_ms[host.name] = self.now_unix_ms + self.reboot_ms
        return ProgramStatus(state=ProgramStatus.STATE_RUNNING)
