"""The control API's methods about jobs: runs begun by hand, and tasks that run once."""

from __future__ import annotations

from collections.abc import Callable

from daemon.access.call import Call
from daemon.leader.writer import swapped
from daemon.state import lookup
from daemon.workloads.commands.jobs import plan_run_once, plan_trigger
from proto import control_pb2 as control
from proto import objects_pb2 as objects
from raft.store import Store
from raft.transaction import TransactionBuilder


class ControlJobs:
    """Runs on the leader."""

    async def trigger_job(self, request: control.TriggerJobRequest, call: Call) -> control.TriggerJobReply:
        def plan(store: Store, now: int, _id: Callable[[], str]) -> tuple[TransactionBuilder, objects.Service]:
            job = lookup.find_service(store, request.service)
            if call.has_committed(request.request_id):  # to refuse it because it runs would be untrue
                return TransactionBuilder(), job
            return swapped(plan_trigger(job, now))

        service, revision = await call.commit(plan, request.request_id)
        stored = call.store.get(objects.Service, service.meta.id) or service
        return control.TriggerJobReply(service=stored, run=service.run_count, revision=revision)

    async def run_once(self, request: control.RunOnceRequest, call: Call) -> control.RunOnceReply:
        service, revision = await call.commit(
            lambda store, _now, new_id: swapped(
                plan_run_once(store, lookup.find_service(store, request.service), request, new_id)
            ),
            request.request_id,
        )
        return control.RunOnceReply(service=service, revision=revision)
