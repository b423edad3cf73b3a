"""Forwards control API calls to other regions, and admits those that arrive from them."""

from __future__ import annotations

import base64
import contextlib
from collections.abc import AsyncIterator
from dataclasses import replace
from functools import partial
from typing import Any

import grpc
import trio

from daemon.access.call import Call
from daemon.access.rights import behalf_of
from daemon.network.regions.credentials import tickets_of
from daemon.network.regions.links import Links, code_of, failure_of
from daemon.network.regions.pairing import find_region
from daemon.node.errors import Kind, Refused
from daemon.node.identity.authority import cluster_of
from daemon.node.rpc.caller import BEHALF_KEY
from daemon.node.rpc.errors import details_of
from daemon.node.rpc.relay import relay
from daemon.node.rpc.service import Send
from daemon.state.rehearsal import refuse_in_rehearsal
from proto.accounts_pb2 import Account
from proto.regions_pb2 import Region
from proto.rules.callers import Scope
from proto.rules.metadata import CA_REPLACED, MISSING_RIGHT, REFUSAL_CODE, REFUSED_KEY, REGION_SILENT, TENANT
from proto.rules.roles import Verb

READ_S_MAX = 10.0
CHANGE_S_MAX = 25.0
ON_BEHALF_BYTES_MAX = 4 << 10  # for the original caller's name and grants; gRPC allows 8 KiB of metadata

_LEADER_METHODS = ("GetContext", "ExchangeReports")  # another region needs no grant to call these
_UNFORWARDED_METHODS = (*_LEADER_METHODS, "RenewContext", "StartRotation")
_UNANSWERED = (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED, grpc.StatusCode.CANCELLED)


@contextlib.asynccontextmanager
async def crossing_regions(links: Links, call: Call, request: Any) -> AsyncIterator[tuple[Call, Any] | None]:
    """Admits or forwards a cross-region call, as an API interceptor. Both regions audit it, even if it only reads."""
    store = call.member.store
    caller = call.caller
    account = store.get(Account, caller.peer.name) if caller.peer is not None and caller.has_account else None
    if account is not None and account.kind == Account.KIND_REGION:
        await _admit_from_peer(call, account)
    elif caller.region and caller.region != cluster_of(store).region:
        yield replace(call, handler=partial(_forward, links)), request
        return
    yield None


async def _admit_from_peer(call: Call, account: Account) -> None:
    store = call.member.store
    name = call.method.descriptor.name
    refuse_in_rehearsal(store, "calls of other regions")  # a rehearsal is a practice cluster made from a backup
    if call.caller.region:
        raise Refused(
            "a call from another region is not passed on again; name that region at its own peer", Kind.DENIED
        )
    if name in _LEADER_METHODS:
        return
    if store.table(Region).unique("account", account.meta.id) is None:
        raise Refused("this invitation is only for `fairway region join`", Kind.DENIED)
    if not (rights := call.access.rights).grants:  # some methods are open to any account, so require a grant here
        raise rights.refusal(call.method.rule.verb)
    if not call.method.rule.mutates:  # changes are audited anyway
        await call.audit()


async def _forward(links: Links, request: Any, call: Call, send: Send | None = None) -> Any:
    method = call.method
    if method.descriptor.name in _UNFORWARDED_METHODS:
        raise Refused("this cannot be done through another region; use a context of that region", Kind.NOT_POSSIBLE)
    try:
        region = find_region(call.member.store, call.caller.region)
    except Refused as refusal:  # NOT_FOUND would seem to refer to the object that the request names
        raise Refused(refusal.message, Kind.NOT_POSSIBLE) from None
    name = region.meta.name
    metadata = ((BEHALF_KEY, _on_behalf(call)), (TENANT, _remote_tenant(call)))
    if region.state != Region.STATE_ANSWERING:
        raise _unreachable_error(name, region.problem or "the pairing is not finished")
    await call.audit()
    timeout_s = None if method.is_stream else CHANGE_S_MAX if method.rule.mutates else READ_S_MAX
    for is_last_attempt in (False, True):
        try:
            link = await links.checked(region, tickets_of(call.identity, region))
        except Refused as refusal:
            raise _unreachable_error(name, refusal.message) from None
        try:
            with link.in_use():
                reply = await relay(link.channel, method, request, send, metadata=metadata, timeout=timeout_s)
        except Refused as refusal:
            raise _unreachable_error(name, refusal.message) from None
        except grpc.aio.AioRpcError as error:
            if code_of(error) == CA_REPLACED or (error.code() in _UNANSWERED and not code_of(error)):
                links.give_up(link)
            if code_of(error) == CA_REPLACED and not is_last_attempt and not method.descriptor.client_streaming:
                continue  # the call was refused before it began, so a retry is safe
            raise _translate_error(name, error, method.rule.mutates) from None
        link.answered_s = trio.current_time()
        return reply
    raise AssertionError("the last try returns or raises")


def _on_behalf(call: Call) -> str:
    """Encodes the original caller's name and grants for the peer."""
    access = call.access
    behalf = behalf_of(access.rights.actor, access.rights.grants)
    if behalf.ByteSize() > ON_BEHALF_BYTES_MAX and access.tenant_scoped:
        behalf = behalf_of(behalf.actor, [grant for grant in access.rights.grants if grant.tenant in ("", call.tenant)])
    if behalf.ByteSize() > ON_BEHALF_BYTES_MAX:
        raise Refused(f"{behalf.actor} has too many grants to pass on; name one tenant with --tenant", Kind.EXHAUSTED)
    return base64.b64encode(behalf.SerializeToString()).decode()


def _remote_tenant(call: Call) -> str:
    """Returns the tenant to send.

    If none were sent, the peer would derive a tenant from the grants, and might deploy to the wrong tenant.
    """
    rule = call.method.rule
    is_fixed = rule.scope is Scope.TENANT and (call.access.tenant_scoped or rule.verb not in (Verb.VIEW, Verb.ADMIN))
    return call.tenant if is_fixed else call.caller.tenant


def _unreachable_error(name: str, reason: str) -> Refused:
    """Returns the refusal for an unreachable region.

    It avoids UNAVAILABLE, which the client would retry at this region's other voters.
    """
    return Refused(f"region {name} does not answer: {reason}", Kind.NOT_POSSIBLE, REGION_SILENT)


def _translate_error(name: str, error: grpc.aio.AioRpcError, mutates: bool) -> Exception:
    """Rewords a peer's error, so that a rejection of this region's credential is not blamed on the caller's."""
    failure = failure_of(error)
    if error.code() in _UNANSWERED or failure.kind is Kind.DENIED:
        uncertainty_note = "; whether this was done is not known" * (mutates and not failure.code)
        return _unreachable_error(name, failure.message + uncertainty_note)
    trailing_metadata = [
        (key, value) for key, value in error.trailing_metadata() or () if key in (REFUSAL_CODE, REFUSED_KEY)
    ]
    details = details_of(f"in region {name}: {error.details()}") if failure.code == MISSING_RIGHT else error.details()
    return grpc.aio.AioRpcError(error.code(), grpc.aio.Metadata(), grpc.aio.Metadata(*trailing_metadata), details)
