"""Implements the control API's methods for the host privileges that tasks may request."""

from __future__ import annotations

from daemon.access.call import Call
from daemon.operations.strict import plan_strict
from daemon.workloads.commands.own_folders import mount_warnings
from daemon.workloads.commands.permissions import delegation_warnings, permission_views, plan_allow, plan_disallow
from proto import control_pb2 as control


class ControlPermissions:
    """Runs on the leader."""

    async def allow(self, request: control.AllowRequest, call: Call) -> control.AllowReply:
        permission = await call.commit(lambda draft: plan_allow(draft, request, call.actor, call.caller.tenant))
        return control.AllowReply(
            permission=permission, warnings=[*mount_warnings(permission, call.config), *delegation_warnings(permission)]
        )

    async def list_permissions(
        self, _request: control.ListPermissionsRequest, call: Call
    ) -> control.ListPermissionsReply:
        return control.ListPermissionsReply(permissions=permission_views(await call.current_store()))

    async def disallow(self, request: control.DisallowRequest, call: Call) -> control.DisallowReply:
        return await call.commit(lambda draft: plan_disallow(draft, request, call.caller.tenant))

    async def make_strict(self, request: control.MakeStrictRequest, call: Call) -> control.MakeStrictReply:
        run = call.dry_run if request.dry_run else call.commit
        return await run(lambda draft: plan_strict(draft, call.actor))
