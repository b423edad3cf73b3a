"""Implements the control API's methods for accounts and rights."""

from __future__ import annotations

from daemon.access import accounts
from daemon.access.call import Call
from daemon.access.can_i import check_access
from daemon.access.revocations import revocation_key
from daemon.access.token_renewal import plan_renew
from daemon.node.identity.authority import cluster_of
from proto import accounts_api_pb2 as api
from proto.process import clock
from raft.view import unfiltered


class ControlAccounts:
    """Runs on the leader."""

    async def create_account(self, request: api.CreateAccountRequest, call: Call) -> api.CreateAccountReply:
        key = revocation_key(unfiltered(call.store), call.identity)
        return await call.commit(lambda draft: accounts.plan_create(draft, request, call.actor, key))

    async def list_accounts(self, request: api.ListAccountsRequest, call: Call) -> api.ListAccountsReply:
        store = await call.current_store()
        matches = (
            [accounts.redacted(accounts.find_account(store, request.name))]
            if request.name
            else accounts.list_accounts_redacted(store)
        )
        return api.ListAccountsReply(accounts=matches, now_unix_ms=clock.unix_ms())

    async def change_grant(self, request: api.ChangeGrantRequest, call: Call) -> api.AccountReply:
        return await call.commit(lambda draft: accounts.plan_change_grant(draft, request))

    async def renew_token(self, request: api.RenewTokenRequest, call: Call) -> api.RenewTokenReply:
        key = revocation_key(unfiltered(call.store), call.identity)
        return await call.commit(lambda draft: plan_renew(draft, request, call.actor, key))

    async def revoke_account(self, request: api.RevokeAccountRequest, call: Call) -> api.AccountReply:
        key = revocation_key(unfiltered(call.store), call.identity)
        return await call.commit(lambda draft: accounts.plan_revoke(draft, request, call.actor, key))

    async def get_caller(self, _request: api.GetCallerRequest, call: Call) -> api.GetCallerReply:
        cluster = cluster_of(unfiltered(await call.current_store()))
        rights = call.access.rights
        return api.GetCallerReply(
            actor=rights.actor,
            grants=rights.grants,
            expires_unix_ms=rights.expires_unix_ms,
            cluster_name=cluster.meta.name,
            cluster_id=cluster.meta.id,
        )

    async def check_access(self, request: api.CheckAccessRequest, call: Call) -> api.CheckAccessReply:
        return check_access(unfiltered(await call.current_store()), call.access.rights, request)
