"""Plans the store changes that pair two regions (independent clusters) and that end a pairing. Pure.

Each region has an account in the other. The inviting region's token is an invitation to its account. The joining region
offers a matching invitation in their first exchange of reports. A ticket is the decoded form of a token.
"""

from __future__ import annotations

import secrets
from collections.abc import Callable, Sequence
from copy import deepcopy

from daemon.access.accounts import HOUR_MS, VALID_MS_MAX, check_account_limit, check_grant, cluster_ticket, new_account
from daemon.access.privileged_services import strictness_warnings
from daemon.access.revocations import add_revocation
from daemon.network.regions.own_report import public_voters
from daemon.network.regions.peer_report import SHA256_BYTES, sanitized_report, usable_addresses
from daemon.node.errors import Kind, Refused
from daemon.node.identity.authority import cluster_of
from daemon.node.ids import is_id, new_id
from daemon.state.draft import Draft
from daemon.state.lookup import did_you_mean
from daemon.state.rehearsal import refuse_in_rehearsal
from daemon.state.tenants import as_delegated
from proto import regions_api_pb2 as api
from proto.accounts_api_pb2 import Ticket, VoterAddress
from proto.accounts_pb2 import ROLE_ADMIN, Account, Grant
from proto.formats import tickets
from proto.objects_pb2 import Meta
from proto.regions_pb2 import Region, RegionTickets
from proto.rules.regions import PEERS_MAX, account_name, region_name_problem
from raft.store import Store

INVITATION_VALID_MS_DEFAULT = 24 * HOUR_MS
INVITATION_VALID_MS_MAX = 30 * 24 * HOUR_MS

Seal = Callable[[Region, RegionTickets], None]  # encrypts the tickets into the region


def find_region(store: Store, name: str) -> Region:
    if (region := store.table(Region).unique("name", name)) is not None:
        return region
    if name and name == cluster_of(store).region:
        raise Refused(f"{name} is this region itself", Kind.NOT_POSSIBLE)
    suggestion = did_you_mean(name[:64], (region.meta.name for region in store.table(Region)))
    raise Refused(f"there is no region {name[:64]!r}{suggestion}; `fairway region ls` lists them", Kind.NOT_FOUND)


def plan_invite(draft: Draft, request: api.InviteRegionRequest, actor: str) -> api.InviteRegionReply:
    if not 0 <= request.valid_ms <= INVITATION_VALID_MS_MAX:
        raise Refused("an invitation of a region can be valid for at most 30 days")
    name = _set_local_region_name(draft, request.terms.name)
    expires_unix_ms = draft.now_unix_ms + (request.valid_ms or INVITATION_VALID_MS_DEFAULT)
    account, ticket = _invitation(draft.store, request.terms, name, actor, expires_unix_ms)
    account.meta.name = account_name(f"invitation.{account.meta.id[:12]}")
    account.expires_unix_ms = expires_unix_ms  # it also expires if it is accepted but the pairing is then refused
    reply = api.InviteRegionReply(
        token=tickets.encode(tickets.REGION, ticket),
        name=name,
        expires_unix_ms=expires_unix_ms,
        warnings=_warnings(draft.store, account.grants),
    )
    draft.create(account)
    return reply


def read_token(text: str) -> Ticket:
    try:
        ticket = tickets.decode(tickets.REGION, text)
    except ValueError as error:
        raise Refused(str(error)) from None
    _check_ticket(ticket)
    return ticket


def plan_join(
    draft: Draft, region_tickets: RegionTickets, terms: api.PairingTerms, actor: str, seal: Seal
) -> api.RegionReply:
    """Stores a pairing on the joining side before the peer learns of it, so that any later leader can finish it."""
    name = _set_local_region_name(draft, terms.name)
    _clear_conflicts(draft, name, region_tickets.ticket)
    account, offered_ticket = _invitation(draft.store, terms, name, actor, draft.now_unix_ms + VALID_MS_MAX)
    account.meta.name = account_name(region_tickets.ticket.region)
    region = new_region(region_tickets.ticket, account.meta.id, draft.now_unix_ms)
    seal(region, RegionTickets(ticket=region_tickets.ticket, key_pem=region_tickets.key_pem, offered=offered_ticket))
    reply = api.RegionReply(region=region, own_name=name, warnings=_warnings(draft.store, account.grants))
    draft.create(account)
    draft.create(region)
    return reply


def plan_pair(draft: Draft, invited: Account, request: api.ExchangeReportsRequest, key_pem: bytes, seal: Seal) -> None:
    """Completes a pairing on the inviting side, at the first exchange."""
    name = cluster_of(draft.store).region
    offered_ticket = request.offered
    if not request.HasField("offered") or not invited.expires_unix_ms:
        raise Refused(f"region {name} is not paired with the caller; pair them again", Kind.NOT_POSSIBLE)
    if request.callee_name != name:
        raise Refused(f"the region is now named {name}; ask it for a new token", Kind.NOT_POSSIBLE)
    _check_ticket(offered_ticket)
    account = draft.edit(invited)
    _clear_conflicts(draft, name, offered_ticket)
    account.expires_unix_ms = 0
    account.meta.name = account_name(offered_ticket.region)
    region = with_report(new_region(offered_ticket, account.meta.id, draft.now_unix_ms), request)
    if not region.HasField("report"):
        raise Refused("the first exchange must have a report")
    region.state = Region.STATE_ANSWERING
    seal(region, RegionTickets(ticket=offered_ticket, key_pem=key_pem))
    draft.create(region)


def new_region(ticket: Ticket, account_id: str, now_unix_ms: int) -> Region:
    return Region(
        meta=Meta(id=new_id(), name=ticket.region, format=1),
        cluster_id=ticket.cluster_id,
        state=Region.STATE_PAIRING,
        state_since_unix_ms=now_unix_ms,
        account_id=account_id,
        fixed_addresses=usable_addresses(ticket.addresses),
        invited_ca_sha256=ticket.ca_sha256,
    )


def with_report(region: Region, reported: api.ExchangeReportsRequest | api.ExchangeReportsReply) -> Region:
    """Returns a copy of the region with the received report. Raises Refused."""
    after = deepcopy(region)
    if reported.HasField("report"):
        after.report.CopyFrom(sanitized_report(region, reported.report))
        after.report_sha256 = reported.report_sha256[:SHA256_BYTES]
        if not region.HasField("report"):  # from now on, its voters' addresses come from its reports
            del after.fixed_addresses[:]
            after.fixed_addresses.extend(
                address for address in region.fixed_addresses if address not in after.report.voters
            )
    return after


def plan_update(draft: Draft, request: api.UpdateRegionRequest) -> api.RegionReply:
    before = find_region(draft.store, request.name)
    region = deepcopy(before)
    defaults = [*before.report.voters, *before.fixed_addresses, VoterAddress()]
    del region.fixed_addresses[:]
    for address in request.addresses:
        region.fixed_addresses.append(defaults[0])
        region.fixed_addresses[-1].MergeFrom(address)
    if len(usable_addresses(region.fixed_addresses)) < len(request.addresses):
        raise Refused(f"give at most {tickets.ADDRESSES_MAX} addresses, each a host with its API port and join port")
    if region != before:
        draft.update(region)
    return api.RegionReply(region=region, own_name=cluster_of(draft.store).region)


def plan_remove(draft: Draft, region: Region, revocation_key: bytes) -> None:
    """Removes a peer and revokes its account.

    The revocation ends the peer's open calls, and hosts reinstate the revocation if the cluster is restored from a
    backup.
    """
    draft.delete(region)
    if (account := draft.store.get(Account, region.account_id)) is not None:
        add_revocation(draft, account, revocation_key)
        draft.delete(account)


def revoked_regions(store: Store) -> list[Region]:
    """Returns the regions whose account is revoked or gone, through `auth revoke` or a restore."""
    accounts = {region.meta.id: store.get(Account, region.account_id) for region in store.table(Region)}
    return [
        region
        for region in store.table(Region)
        if (account := accounts[region.meta.id]) is None or account.revoked_unix_ms
    ]


def _set_local_region_name(draft: Draft, requested_name: str) -> str:
    store = draft.store
    refuse_in_rehearsal(store, "pairings")
    cluster = cluster_of(store)
    name = requested_name or cluster.region or cluster.meta.name
    if problem := region_name_problem(name):
        raise Refused(f"{name[:64]!r} cannot be the name of this region: {problem}; choose one with --name")
    if name != cluster.region:
        if len(store.table(Region)):
            raise Refused(f"this region is named {cluster.region}, and keeps that while it has peers", Kind.CONFLICT)
        after = draft.edit(cluster)
        after.region = name
    return name


def _invitation(
    store: Store, terms: api.PairingTerms, own_name: str, actor: str, expires_unix_ms: int
) -> tuple[Account, Ticket]:
    grants = [Grant(role=terms.grant.role, tenant=terms.grant.tenant)] if terms.HasField("grant") else []
    for grant in grants:
        check_grant(store, grant)
    _check_peer_limit(store)
    check_account_limit(store, Account.KIND_REGION)
    account = new_account("", Account.KIND_REGION, grants, 0)
    ticket = cluster_ticket(store, terms.addresses)
    if not terms.addresses:
        del ticket.addresses[:]
        ticket.addresses.extend(public_voters(store))
    if not ticket.addresses:
        raise Refused("no voter has a public address; say with --address where to reach one", Kind.NOT_POSSIBLE)
    ticket.account_id = account.meta.id
    ticket.secret = secrets.token_bytes(tickets.SECRET_BYTES)
    ticket.region = own_name
    ticket.cluster_id = cluster_of(store).meta.id
    account.secret_sha256 = tickets.digest(ticket.secret)
    account.invitation_expires_unix_ms = expires_unix_ms
    account.created_by = actor
    return account, ticket


def _warnings(store: Store, grants: Sequence[Grant]) -> list[str]:
    warnings = strictness_warnings(store, as_delegated(grants))
    if any(grant.role == ROLE_ADMIN and not grant.tenant for grant in grants):
        warnings.append("whoever controls the other region will be root on every host of this one")
    return warnings


def _check_ticket(ticket: Ticket) -> None:
    is_complete = is_id(ticket.cluster_id) and is_id(ticket.account_id) and usable_addresses(ticket.addresses)
    if not is_complete or len(ticket.ca_sha256) != SHA256_BYTES or ticket.ByteSize() > tickets.TEXT_CHARACTERS_MAX:
        raise Refused("the token does not describe a region; make a new one with `fairway region invite`")
    if problem := region_name_problem(ticket.region):
        raise Refused(f"{ticket.region[:64]!r} cannot be the name of a region: {problem}")


def _clear_conflicts(draft: Draft, own_name: str, ticket: Ticket) -> None:
    """Refuses a conflicting pairing, and deletes the leftovers of an ended pairing with the same cluster.

    Both regions see the error messages.
    """
    store = draft.store
    name = ticket.region
    regions = store.table(Region)
    if ticket.cluster_id == cluster_of(store).meta.id:
        raise Refused("this token is from this cluster; run `fairway region join` in the other one", Kind.CONFLICT)
    existing_region = regions.unique("cluster", ticket.cluster_id)
    if existing_region is not None and existing_region.state != Region.STATE_REFUSING:
        advice = f"to pair them again, first run `fairway region rm {existing_region.meta.name}` in {own_name}"
        raise Refused(f"{own_name} is already paired with {existing_region.meta.name}; {advice}", Kind.CONFLICT)
    if name == own_name:
        raise Refused(f"both regions are named {name}; choose another name with --name", Kind.CONFLICT)
    if regions.unique("name", name) not in (None, existing_region):
        advice = f"choose another name with --name, or run `fairway region rm {name}` in {own_name}"
        raise Refused(f"{own_name} is paired with another cluster named {name}; {advice}", Kind.CONFLICT)
    _check_peer_limit(store)
    if existing_region is not None:
        draft.delete(existing_region)
    names = sorted(map(account_name, {name, existing_region.meta.name if existing_region is not None else name}))
    for former_account in filter(None, (store.table(Account).unique("name", name) for name in names)):
        if former_account.kind != Account.KIND_REGION:
            raise Refused(
                f"an account is named {former_account.meta.name}; remove it with `fairway auth rm`", Kind.CONFLICT
            )
        draft.delete(former_account)


def _check_peer_limit(store: Store) -> None:
    if len(store.table(Region)) >= PEERS_MAX:
        raise Refused(f"a region can have at most {PEERS_MAX} peers", Kind.EXHAUSTED)
