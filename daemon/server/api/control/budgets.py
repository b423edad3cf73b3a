"""Implements the control API's methods for tenant quotas and for rebalancing tasks across hosts."""

from __future__ import annotations

import trio

from daemon.access.call import Call
from daemon.node.ids import new_id
from daemon.state.draft import Draft
from daemon.workloads.commands.quotas import plan_remove_quota, plan_set_quota, quota_views
from proto import control_pb2 as control
from proto.process import clock
from proto.rules.metadata import ALL_TENANTS

REBALANCE_S_MAX = 0.3  # time limit of the search for moves, which blocks the event loop


class ControlBudgets:
    """Runs on the leader."""

    async def set_quota(self, request: control.SetQuotaRequest, call: Call) -> control.SetQuotaReply:
        view = await call.commit(lambda draft: plan_set_quota(draft, request))
        return control.SetQuotaReply(quota=view)

    async def list_quotas(self, request: control.ListQuotasRequest, call: Call) -> control.ListQuotasReply:
        return control.ListQuotasReply(quotas=quota_views(await call.current_store(), request.tenant))

    async def remove_quota(self, request: control.RemoveQuotaRequest, call: Call) -> control.RemoveQuotaReply:
        view = await call.commit(lambda draft: plan_remove_quota(draft, request.tenant))
        return control.RemoveQuotaReply(quota=view)

    async def rebalance(self, request: control.RebalanceRequest, call: Call) -> control.RebalanceReply:
        from daemon.workloads.commands.rebalance import plan_rebalance  # loads the scheduler, which only leaders need

        store = await call.current_store()
        tenant = "" if call.caller.tenant == ALL_TENANTS else call.caller.tenant
        ends_s = trio.current_time() + REBALANCE_S_MAX

        def out_of_time() -> bool:
            return trio.current_time() > ends_s

        if request.plan_only or request.status_only:
            return plan_rebalance(Draft(store, clock.unix_ms(), new_id), request, out_of_time, tenant)
        return await call.commit(lambda draft: plan_rebalance(draft, request, out_of_time, tenant))
