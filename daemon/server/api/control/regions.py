"""Implements the control API's methods for regions.

A region is one of several independent clusters, and a *pairing* links two of them. One region issues an invitation
token, and the other joins with it. A *ticket* is the decoded token. Tickets are stored *sealed*, that is, encrypted.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

import trio

from daemon.access.call import Call
from daemon.access.revocations import revocation_key
from daemon.network.regions import pairing
from daemon.network.regions.controller import RegionController
from daemon.network.regions.credentials import key_for, seal_tickets, tickets_of
from daemon.node.errors import Kind, Refused
from daemon.node.identity.authority import cluster_of
from daemon.state.draft import Draft
from proto import regions_api_pb2 as api
from proto.accounts_api_pb2 import Ticket
from proto.accounts_pb2 import Account
from proto.objects_pb2 import Meta
from proto.process import clock
from proto.regions_pb2 import Region, RegionTickets
from proto.rules.metadata import EXPIRED, REVOKED
from proto.rules.roles import Verb
from raft.schema import without_secrets
from raft.store import Store
from raft.view import unfiltered

CONFIRM_S_MAX = 12.0  # wait for the inviting region to confirm the pairing
CALL_BACK_S_MAX = 6.0  # wait for that region to call this one back

_ASK_AGAIN = "ask for a new one from `fairway region invite`"
_TOKEN_PROBLEMS = {
    EXPIRED: f"the token has expired; {_ASK_AGAIN}",
    REVOKED: f"the token was withdrawn, or its pairing was removed; {_ASK_AGAIN}",
}


class ControlRegions:
    def __init__(self, exchange: RegionController) -> None:
        self._controller = exchange

    async def invite_region(self, request: api.InviteRegionRequest, call: Call) -> api.InviteRegionReply:
        return await call.commit(lambda draft: pairing.plan_invite(draft, request, call.actor))

    async def join_region(self, request: api.JoinRegionRequest, call: Call) -> api.RegionReply:
        ticket = pairing.read_token(request.token)
        store = await call.current_store()
        existing = store.table(Region).unique("cluster", ticket.cluster_id)
        if existing and existing.state == Region.STATE_PAIRING and tickets_of(call.identity, existing).ticket == ticket:
            reply = api.RegionReply(region=existing, own_name=cluster_of(store).region)
        else:
            reply = await self._begin_pairing(ticket, request.terms, call)
        region_id = reply.region.meta.id
        name = ticket.region
        await _wait(
            store, lambda: (store.get(Region, region_id) or Region()).state != Region.STATE_PAIRING, CONFIRM_S_MAX
        )
        region = pairing.find_region(store, name)
        if region.state == Region.STATE_PAIRING:
            problem = f"{name} has not confirmed the pairing yet ({region.problem or 'no answer'})"
            raise Refused(
                f"{problem}. This cluster keeps trying; `fairway region rm {name}` stops it", Kind.NOT_POSSIBLE
            )
        if region.state == Region.STATE_REFUSING:
            await self._remove(name, call)
            raise Refused(f"{name} refused: {region.problem}", Kind.NOT_POSSIBLE)

        def has_called() -> bool:
            """Returns whether the other region has called this one, which clears the expiry of its invitation."""
            return not (store.get(Account, region.account_id) or Account()).invitation_expires_unix_ms

        if not await _wait(store, has_called, CALL_BACK_S_MAX):
            reply.warnings.append(f"{name} has not reached this region yet; `fairway region ls` there says why")
        reply.region.CopyFrom(without_secrets(region))
        return reply

    async def _begin_pairing(self, ticket: Ticket, terms: api.PairingTerms, call: Call) -> api.RegionReply:
        """Starts a pairing. Stores nothing, and leaves the token unused, if this region would refuse it."""
        tickets = RegionTickets(ticket=ticket, key_pem=key_for(call.identity, ticket))
        seal = partial(seal_tickets, call.identity)

        def plan(draft: Draft) -> api.RegionReply:
            return pairing.plan_join(draft, tickets, terms, call.actor, seal)

        region = plan(Draft(call.store, clock.unix_ms(), str)).region
        region.meta.id = ""  # it is not stored
        try:
            await self._controller.links.connect(region, tickets)
        except Refused as refused:
            if refused.kind is not Kind.DENIED:
                problem = f"cannot reach {ticket.region} at {refused.message}. Its API port and join port must be open"
                raise Refused(f"{problem} to this region's voters", Kind.NOT_POSSIBLE) from None
            token_used = f"the token was used by another cluster; look at `fairway region ls` in {ticket.region}"
            raise Refused(_TOKEN_PROBLEMS.get(refused.code, token_used), Kind.NOT_POSSIBLE) from None
        return await call.commit(plan)

    async def update_region(self, request: api.UpdateRegionRequest, call: Call) -> api.RegionReply:
        reply = await call.commit(lambda draft: pairing.plan_update(draft, request))
        reply.region.CopyFrom(without_secrets(reply.region))
        return reply

    async def remove_region(self, request: api.RemoveRegionRequest, call: Call) -> api.RegionReply:
        return await self._remove(request.name, call)

    async def _remove(self, name: str, call: Call) -> api.RegionReply:
        key = revocation_key(unfiltered(call.store), call.identity)

        def plan(draft: Draft) -> api.RegionReply:
            region = pairing.find_region(draft.store, name)
            reply = api.RegionReply(region=without_secrets(region), own_name=cluster_of(draft.store).region)
            pairing.plan_remove(draft, region, key)
            return reply

        return await call.commit(plan)

    async def list_regions(self, _request: api.ListRegionsRequest, call: Call) -> api.ListRegionsReply:
        store = unfiltered(await call.current_store())
        rights = call.access.rights
        cluster = cluster_of(store)
        reply = api.ListRegionsReply(name=cluster.region, cluster_id=cluster.meta.id, now_unix_ms=clock.unix_ms())
        for region in sorted(store.table(Region), key=lambda region: region.meta.name):
            reply.regions.append(without_secrets(region) if rights.has(Verb.VIEW) else _region_summary(region))
            if rights.is_admin and (account := store.get(Account, region.account_id)) is not None:
                reply.grants[region.meta.name].CopyFrom(api.RegionGrants(grants=account.grants))
        return reply

    async def exchange_reports(self, request: api.ExchangeReportsRequest, call: Call) -> api.ExchangeReportsReply:
        peer = call.caller.peer
        account = (
            unfiltered(call.store).get(Account, peer.name) if peer is not None and call.caller.has_account else None
        )
        if account is None or account.kind != Account.KIND_REGION:
            raise Refused("this call is for the leaders of other regions", Kind.NOT_POSSIBLE)
        return await self._controller.answer(account.meta.id, request)


def _region_summary(region: Region) -> Region:
    return Region(
        meta=Meta(id=region.meta.id, name=region.meta.name),
        cluster_id=region.cluster_id,
        state=region.state,
        state_since_unix_ms=region.state_since_unix_ms,
        round_trip_ms=region.round_trip_ms,
    )


async def _wait(store: Store, condition: Callable[[], bool], seconds_max: float) -> bool:
    with trio.move_on_after(seconds_max):
        while not condition():
            await store.changed(store.revision)
    return condition()
