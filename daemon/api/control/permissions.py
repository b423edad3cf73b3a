"""The control API's methods about what tasks may ask of hosts."""

from __future__ import annotations

from daemon.api.control.part import ControlPart
from daemon.commands.own_folders import mount_warnings
from daemon.commands.permissions import permission_views, plan_allow, plan_disallow
from daemon.rpc.caller import Caller, require_operator
from proto import control_pb2 as control


class ControlPermissions(ControlPart):
    """Runs on the leader."""

    async def allow(self, request: control.AllowRequest, caller: Caller) -> control.AllowReply:
        require_operator(caller)
        permission = await self._commit(caller, lambda store, now, _id: plan_allow(store, request, caller.actor, now))
        return control.AllowReply(permission=permission, warnings=mount_warnings(permission, self._context.config))

    async def list_permissions(
        self, _request: control.ListPermissionsRequest, _caller: Caller
    ) -> control.ListPermissionsReply:
        return control.ListPermissionsReply(permissions=permission_views(await self._context.current_store()))

    async def disallow(self, request: control.DisallowRequest, caller: Caller) -> control.DisallowReply:
        require_operator(caller)
        return await self._commit(caller, lambda store, _now, _id: plan_disallow(store, request))
