"""Implements the control API's methods for volumes and networks that belong to no app.

The API calls such a volume or network a *part*.
"""

from __future__ import annotations

from daemon.access.call import Call
from daemon.workloads.commands.standalone import plan_create_part, plan_remove_part
from proto import control_pb2 as control


class ControlStandalone:
    """Runs on the leader."""

    async def create_part(self, request: control.CreatePartRequest, call: Call) -> control.CreatePartReply:
        existed = await call.commit(lambda draft: plan_create_part(draft, call.tenant, request.part))
        return control.CreatePartReply(existed=existed)

    async def remove_part(self, request: control.RemovePartRequest, call: Call) -> control.RemovePartReply:
        await call.commit(lambda draft: plan_remove_part(draft, request.part))
        return control.RemovePartReply()
