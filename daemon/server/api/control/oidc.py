"""Implements the control API's methods for identity providers and their rules.

A rule gives a grant to the identities that match it. *Sealed* fields are stored encrypted with the cluster key.
"""

from __future__ import annotations

from copy import deepcopy

from daemon.access.accounts import grant_warnings
from daemon.access.call import Call
from daemon.access.oidc import providers as plan
from daemon.access.oidc.http import Web
from daemon.access.oidc.issuer import Issuer
from daemon.access.oidc.links import link_of
from daemon.node.errors import Kind, Refused
from daemon.node.identity.field_sealing import seal_fields, unseal_field
from daemon.node.identity.sealing import new_key
from daemon.node.ids import new_id
from daemon.state.draft import Draft
from proto import objects_pb2 as objects
from proto import oidc_api_pb2 as api
from proto.oidc_pb2 import OidcProvider
from raft.schema import without_secrets


class ControlOidc:
    """Runs on the leader."""

    def __init__(self, web: Web) -> None:
        self._web = web

    async def set_provider(self, request: api.SetProviderRequest, call: Call) -> api.ProviderView:
        store = await call.current_store()
        name = request.provider.meta.name
        existing = plan.find_provider(store, name) if request.update else None
        request.provider.sealed_session_key = new_key()
        if existing is None:
            plan.check_new_provider(store, name)
            provider = request.provider
            provider.meta.CopyFrom(objects.Meta(id=new_id(), name=name, format=1))
        else:
            unsealed = deepcopy(existing)
            unsealed.sealed_client_secret = unseal_field(call.identity, existing, "sealed_client_secret")
            unsealed.sealed_session_key = unseal_field(call.identity, existing, "sealed_session_key")
            provider = plan.updated(unsealed, request.provider, request.update)
        plan.complete(provider, call.identity.cluster_id)
        if not request.skip_check:
            try:
                await Issuer(provider, "", self._web).check()
            except Refused as refused:
                raise Refused(f"{refused.message}. --no-check stores it anyway", Kind.NOT_POSSIBLE) from refused

        def store_provider(draft: Draft) -> None:
            if existing is None:
                plan.check_new_provider(draft.store, name)
            elif plan.find_provider(draft.store, name) != existing:
                raise Refused(f"provider {name} was changed meanwhile; try again", Kind.CONFLICT)
            sealed = draft.edit(provider)
            seal_fields(call.identity, sealed)

        await call.commit(store_provider)
        return _view(call, plan.find_provider(call.store, name))

    async def list_providers(self, request: api.ListProvidersRequest, call: Call) -> api.ListProvidersReply:
        store = await call.current_store()
        providers = [plan.find_provider(store, request.name)] if request.name else store.table(OidcProvider)
        views = [_view(call, provider) for provider in sorted(providers, key=lambda provider: provider.meta.name)]
        return api.ListProvidersReply(providers=views)

    async def remove_provider(self, request: api.RemoveOidcRequest, call: Call) -> api.RemoveOidcReply:
        names = await call.commit(lambda draft: plan.plan_remove_provider(draft, request.name))
        return api.RemoveOidcReply(accounts=names)

    async def create_rule(self, request: api.CreateRuleRequest, call: Call) -> api.CreateRuleReply:
        rule = request.rule
        rule.meta.CopyFrom(objects.Meta(id=new_id(), name=rule.meta.name, format=1))
        rule.repository = rule.repository.lower()
        rule.grant.rule_id = ""

        def create(draft: Draft) -> list[str]:
            plan.plan_create_rule(draft, rule)
            return [*grant_warnings(draft.store, rule.grant), *plan.rule_warnings(rule)]

        warnings = await call.commit(create)
        return api.CreateRuleReply(rule=rule, warnings=warnings)

    async def remove_rule(self, request: api.RemoveOidcRequest, call: Call) -> api.RemoveOidcReply:
        names = await call.commit(lambda draft: plan.plan_remove_rule(draft, request.name))
        return api.RemoveOidcReply(accounts=names)


def _view(call: Call, provider: OidcProvider) -> api.ProviderView:
    return api.ProviderView(
        provider=without_secrets(provider),
        rules=plan.rules_of(call.store, provider),
        link=link_of(call.store, call.identity, provider),
        has_client_secret=bool(provider.sealed_client_secret),
    )
