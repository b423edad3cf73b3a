"""The control API's methods about jobs: runs begun by hand, and tasks that run once."""

from __future__ import annotations

from collections.abc import Callable

from daemon import lookup
from daemon.api.control.part import ControlPart
from daemon.commands.jobs import plan_run_once, plan_trigger
from daemon.leader.writer import swapped
from daemon.rpc.caller import Caller
from proto import control_pb2 as control
from proto import objects_pb2 as objects
from raft.store import Store
from raft.transaction import TransactionBuilder


class ControlJobs(ControlPart):
    """Runs on the leader."""

    async def trigger_job(self, request: control.TriggerJobRequest, caller: Caller) -> control.TriggerJobReply:
        writer = self._context.leading().writer

        def plan(store: Store, now: int, _id: Callable[[], str]) -> tuple[TransactionBuilder, objects.Service]:
            job = lookup.find_service(store, request.service)
            if writer.has_committed(request.request_id):  # to refuse it because it runs would be untrue
                return TransactionBuilder(), job
            return swapped(plan_trigger(job, now))

        service, revision = await writer.commit(plan, caller.actor, request.request_id)
        stored = self._context.store.get(objects.Service, service.meta.id) or service
        return control.TriggerJobReply(service=stored, run=service.run_count, revision=revision)

    async def run_once(self, request: control.RunOnceRequest, caller: Caller) -> control.RunOnceReply:
        service, revision = await self._context.leading().writer.commit(
            lambda store, _now, new_id: swapped(
                plan_run_once(store, lookup.find_service(store, request.service), request, new_id)
            ),
            caller.actor,
            request.request_id,
        )
        return control.RunOnceReply(service=service, revision=revision)
