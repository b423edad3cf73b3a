"""Drives maintenance on the leader: polls the hosts that are in progress, plans, and commits.

A run is one maintenance of a set of hosts. A window is a period in which a schedule may start or continue a run. Each
host goes through the steps in sequence.py, some of which run a program on it: a command, script, patch or reboot.
"""

from __future__ import annotations

import grpc

from daemon.leader.context import VoterContext
from daemon.leader.loops import Loop, changes_to
from daemon.node.errors import Refused
from daemon.node.identity.field_sealing import seal_fields, unseal_field
from daemon.node.rpc.fan_out import ask_each
from daemon.operations.maintenance import steps
from daemon.operations.maintenance.plan import AnswerKey, answer_key, in_progress, may_start_program, plan_runs
from daemon.operations.maintenance.runs import open_runs
from daemon.operations.maintenance.safety import VoterHealth
from daemon.operations.maintenance.schedules import next_schedule, plan_window
from daemon.operations.maintenance.sequence import ACTION, CHECK, CONFIRM, REBOOT, RECHECK, VERIFY, hands_over
from daemon.operations.maintenance.single_vote import move_vote_before_reboot
from proto.maintenance_pb2 import (
    Maintenance,
    MaintenanceHost,
    MaintenanceSchedule,
    RunProgramRequest,
    VerifyHostRequest,
)
from proto.process import clock
from raft.status import RaftStatus
from spec.maintenance.runs import step_of

BUSY_POLL_S = 0.2
WAITING_POLL_S = 1.0
IDLE_POLL_S = 60.0
ANSWER_S_MAX = 10.0
VOTER_SILENT_MS_MAX = 1_000  # a voter whose last Raft message is older counts as unhealthy
VOTER_LAG_ENTRIES_MAX = 100


def voter_health(status: RaftStatus) -> VoterHealth:
    """Returns the voters and their health, as the leader sees them."""
    leader_id = status.leader_id or ""
    voters = frozenset(status.voters)
    healthy_followers = {
        peer.node_id
        for peer in status.peers
        if peer.connected
        and 0 <= peer.last_heard_ms <= VOTER_SILENT_MS_MAX
        and 0 <= peer.lag_entries <= VOTER_LAG_ENTRIES_MAX
    }
    return VoterHealth(leader_id, voters, voters & {leader_id, *healthy_followers})


class MaintenanceController:
    """Advances runs and opens windows. It is stateless: all that a new leader needs is in the store."""

    def __init__(self, context: VoterContext) -> None:
        self._context = context

    def loops(self) -> list[Loop]:
        return [
            Loop("maintenance runs", IDLE_POLL_S, self._advance, wakes=changes_to("maintenances"), share_max=0.5),
            Loop("maintenance windows", IDLE_POLL_S, self._open_window, wakes=changes_to("schedules")),
        ]

    async def _advance(self) -> float | None:
        context = self._context
        runs = open_runs(context.store)
        if not runs:
            return None
        active_hosts = in_progress(runs)
        answers: dict[AnswerKey, steps.Answer] = {}

        async def poll_host(run_and_host: tuple[Maintenance, MaintenanceHost]) -> None:
            try:
                answers[answer_key(*run_and_host)] = await self._ask(*run_and_host)
            except Refused as refused:
                answers[answer_key(*run_and_host)] = refused.message
            except grpc.aio.AioRpcError as error:
                details = error.details() if error.code() == grpc.StatusCode.FAILED_PRECONDITION else ""
                answers[answer_key(*run_and_host)] = details or "it does not answer"

        await ask_each(active_hosts, poll_host)
        await context.leading().writer.commit(
            lambda draft: plan_runs(draft, voter_health(context.member.status()), answers)
        )
        # During the step CONFIRM the host is back in service, so no task waits for it and slower polling is enough.
        is_urgent = any(step_of(host) != CONFIRM for _, host in active_hosts)
        return BUSY_POLL_S if is_urgent else WAITING_POLL_S

    async def _ask(self, run: Maintenance, host: MaintenanceHost) -> steps.Answer:
        """Sends the host the request of its current step, and returns its answer."""
        context = self._context
        step = step_of(host)
        if hands_over(run.spec, host) and host.node_id == context.identity.node_id:
            await move_vote_before_reboot(context, run.spec)
            await context.leadership.hand_over()
        answer: steps.Answer = ""
        if step in (RECHECK, VERIFY, CONFIRM):
            answer = await context.forward_to(host.node_id, "VerifyHost", VerifyHostRequest(), timeout=ANSWER_S_MAX)
        elif step in (ACTION, REBOOT, CHECK):
            store = await context.current_store()  # fails on a deposed leader, which may have missed an abort
            request = self._program(run, host)
            request.status_only = not may_start_program(store, run, host, voter_health(context.member.status()))
            answer = await context.forward_to(host.node_id, "RunProgram", request, timeout=ANSWER_S_MAX)
        return answer

    def _program(self, run: Maintenance, host: MaintenanceHost) -> RunProgramRequest:
        request = RunProgramRequest(
            run_id=run.meta.id,
            run_name=run.meta.name,
            number=steps.program_number(host),
            timeout_ms=steps.deadline_unix_ms(run, host) - clock.unix_ms(),
        )
        if step_of(host) == REBOOT:
            request.reboot = True
        elif step_of(host) == CHECK:
            request.command = run.spec.check
        elif run.spec.HasField("package"):
            request.package.CopyFrom(run.spec.package)
        elif run.spec.patch:
            request.patch = True
        elif run.spec.script_name:
            request.script = unseal_field(self._context.identity, run, "sealed_script")
        else:
            request.command = run.spec.command
        return request

    async def _open_window(self) -> float | None:
        schedule = next_schedule(self._context.store)
        if schedule is None:
            return None
        await self._context.leading().writer.commit(lambda draft: plan_window(draft, self._copy_script))
        return min(max(schedule.next_start_unix_ms - clock.unix_ms(), 0) / 1000, IDLE_POLL_S)

    def _copy_script(self, schedule: MaintenanceSchedule, run: Maintenance) -> None:
        run.sealed_script = unseal_field(self._context.identity, schedule, "sealed_script")
        seal_fields(self._context.identity, run)
