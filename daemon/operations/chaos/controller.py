"""Runs a chaos experiment on the leader: asks hosts to inject its faults, watches the service, and reports."""

from __future__ import annotations

import random
from collections.abc import Sequence

import grpc
import trio

from daemon.access.call import Call
from daemon.leader.context import VoterContext
from daemon.node.errors import Kind, Refused
from daemon.node.rpc.service import Send
from daemon.operations.chaos.plan import budget_status_without, choose, over_budget
from daemon.state.lookup import find_service
from daemon.state.tenants import isolated_tenant
from proto import objects_pb2 as objects
from proto.chaos_pb2 import ChaosReport, HoldFaultRequest, RunChaosRequest, TaskFault
from proto.hands_pb2 import SignalTasksRequest

POLL_INTERVAL_S = 0.25
BEGIN_S_MAX = 30.0
_CALL_FAILURES = {
    grpc.StatusCode.UNAVAILABLE: "the host no longer answers",
    grpc.StatusCode.DEADLINE_EXCEEDED: "the host does not answer in time",
    grpc.StatusCode.UNIMPLEMENTED: "the host's fairwayd is too old for this",
}


class ControlChaos:
    """Handles chaos requests on the leader."""

    async def run_chaos(self, request: RunChaosRequest, call: Call, send: Send) -> None:
        store = await call.current_store()
        experiment_service_ids = call.under_experiment
        service = find_service(store, request.service)
        if service.meta.id in experiment_service_ids:
            raise Refused("another experiment runs on this service; wait for its end", Kind.NOT_POSSIBLE)
        tasks = choose(store, service, request, random.SystemRandom())
        if request.fault.kind in (TaskFault.KIND_CPU, TaskFault.KIND_DISK):
            tasks = [call.require_entry(task) for task in tasks]  # needs the same permission as exec
        experiment_service_ids.add(service.meta.id)
        try:
            await call.audit(*tasks)
            report = await _Experiment(call, service, request, send).run(tasks)
        finally:
            experiment_service_ids.remove(service.meta.id)
        await send(report)


class _Experiment:
    def __init__(self, context: VoterContext, service: objects.Service, request: RunChaosRequest, send: Send) -> None:
        self._context = context
        self._service = service
        self._request = request
        self._send = send
        self._faulted_ids: set[str] = set()  # ids of tasks whose fault is not over
        self._not_serving_ids: set[str] = set()  # killed or partitioned tasks, whose status may still say ready
        self._failure = ""
        self._began_s = trio.current_time()
        ready = budget_status_without(context.store, service, ()).available
        name = f"{service.app}/{service.meta.name}"
        self._report = ChaosReport(service=name, fault=request.fault, ready_before=ready, ready_min=ready, ready=ready)

    async def run(self, tasks: Sequence[objects.Task]) -> ChaosReport:
        """Runs the experiment and returns the final report. Raises Refused if the fault began on no task."""
        report = self._report
        self._faulted_ids = {task.meta.id for task in tasks}
        async with trio.open_nursery() as nursery:
            for task in tasks:
                nursery.start_soon(self._inject_fault, task)
            while self._faulted_ids and not report.outcome:
                await self._poll()
            nursery.cancel_scope.cancel()
        if not report.tasks:
            raise Refused(self._failure or report.message, Kind.NOT_POSSIBLE)
        recovery_deadline_s = trio.current_time() + self._request.recovery_ms_max / 1000
        while not report.outcome:
            if report.ready >= report.ready_before:
                report.outcome = ChaosReport.OUTCOME_PASSED
            elif trio.current_time() >= recovery_deadline_s:
                report.outcome = ChaosReport.OUTCOME_NOT_RECOVERED
                report.message = f"fewer tasks are ready than before; see `fairway ps {report.service}`"
            else:
                await self._poll()
        return report

    async def _poll(self) -> None:
        report = self._report
        await self._send(report)
        await trio.sleep(POLL_INTERVAL_S)
        self._update_report()
        if reason := self._failure or self._abort_reason():
            report.outcome = ChaosReport.OUTCOME_ABORTED
            report.message = reason

    def _update_report(self) -> None:
        report = self._report
        elapsed_ms = round((trio.current_time() - self._began_s) * 1000)
        if report.ready < report.ready_before:
            report.degraded_ms += elapsed_ms - report.elapsed_ms
        report.elapsed_ms = elapsed_ms
        report.ready = budget_status_without(self._context.store, self._service, self._not_serving_ids).available
        report.ready_min = min(report.ready_min, report.ready)

    def _abort_reason(self) -> str:
        store = self._context.store
        service = store.get(objects.Service, self._service.meta.id)
        if self._context.leadership.current is None:
            return "the cluster's leader has changed"
        if service is None or service.removing or service.stopped or service.generation != self._service.generation:
            return "the service was updated or removed"
        return over_budget(store, service, self._faulted_ids) if self._faulted_ids else ""

    async def _inject_fault(self, task: objects.Task) -> None:
        context = self._context
        fault = self._request.fault
        task_id = task.meta.id
        node = context.node_name(task.node_id)
        duration_s = fault.duration_ms / 1000

        async def on_started(_reply: object) -> None:
            self._report.tasks.add(id=task_id, name=task.meta.name, node=node)
            if fault.kind in (TaskFault.KIND_KILL, TaskFault.KIND_PARTITION):
                self._not_serving_ids.add(task_id)
            self._update_report()

        try:
            if fault.kind == TaskFault.KIND_KILL:
                kill_request = SignalTasksRequest(task_id=task_id, signal="KILL")
                await on_started(
                    await context.forward_to(task.node_id, "SignalTask", kill_request, timeout=BEGIN_S_MAX)
                )
                await trio.sleep(duration_s)
            else:
                is_tenant_isolated = isolated_tenant(context.store, task.meta.tenant) is not None
                hold_request = HoldFaultRequest(task_id=task_id, fault=fault, isolated=is_tenant_isolated)
                await context.forward_to(
                    task.node_id, "HoldFault", hold_request, on_started, timeout=BEGIN_S_MAX + duration_s
                )
                self._not_serving_ids.discard(task_id)
        except Refused as error:
            self._failure = f"{task.meta.name} on {node}: {error}"
        except grpc.aio.AioRpcError as error:
            self._failure = f"{task.meta.name} on {node}: {_CALL_FAILURES.get(error.code(), error.details())}"
        self._faulted_ids.remove(task_id)
