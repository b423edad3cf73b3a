"""The control API's methods about volumes and networks that belong to no app."""

from __future__ import annotations

from daemon.access.call import Call
from daemon.leader.writer import swapped
from daemon.workloads.commands.standalone import plan_create_part, plan_remove_part
from proto import control_pb2 as control


class ControlStandalone:
    """Runs on the leader."""

    async def create_part(self, request: control.CreatePartRequest, call: Call) -> control.CreatePartReply:
        existed, _ = await call.commit(
            lambda store, now, new_id: swapped(plan_create_part(store, call.tenant, request.part, now, new_id))
        )
        return control.CreatePartReply(existed=existed)

    async def remove_part(self, request: control.RemovePartRequest, call: Call) -> control.RemovePartReply:
        await call.change(lambda store: plan_remove_part(store, request.part))
        return control.RemovePartReply()
