"""Implements the control API's methods for tenants."""

from __future__ import annotations

from daemon.access.call import Call
from daemon.access.tenants.lifecycle import plan_create_tenant, plan_remove_tenant, plan_update_tenant, tenant_views
from daemon.state.draft import Plan
from daemon.state.level import require_level
from proto import tenants_api_pb2 as api
from proto.rules.levels import ACCESS_LEVEL


class ControlTenants:
    """Runs on the leader, except for `check_tenants`."""

    async def create_tenant(self, request: api.SetTenantRequest, call: Call) -> api.SetTenantReply:
        if call.has_committed(request.request_id):  # a retry: the tenant exists because of the first try
            return api.SetTenantReply(tenant=tenant_views(await call.current_store(), request.name)[0])
        return await _set(call, request, lambda draft: plan_create_tenant(draft, request, call.actor))

    async def update_tenant(self, request: api.SetTenantRequest, call: Call) -> api.SetTenantReply:
        return await _set(call, request, lambda draft: plan_update_tenant(draft, request))

    async def list_tenants(self, request: api.ListTenantsRequest, call: Call) -> api.ListTenantsReply:
        store = await call.current_store()
        return api.ListTenantsReply(tenants=tenant_views(store, request.name, request.without_usage))

    async def remove_tenant(self, request: api.RemoveTenantRequest, call: Call) -> api.RemoveTenantReply:
        if request.plan_only:
            return await call.dry_run(lambda draft: plan_remove_tenant(draft, request.name))
        return await call.commit(lambda draft: plan_remove_tenant(draft, request.name))

    async def check_tenants(self, _request: api.CheckTenantsRequest, call: Call) -> api.CheckTenantsReply:
        require_level(call.store, ACCESS_LEVEL, "tenants")
        return api.CheckTenantsReply()


async def _set(call: Call, request: api.SetTenantRequest, plan: Plan[api.SetTenantReply]) -> api.SetTenantReply:
    return await call.dry_run(plan) if request.plan_only else await call.commit(plan, request.request_id)
