"""Exchanges a client's proof of identity, such as a token, for a certificate. Runs on the leader.

The requests arrive at a voter's join port, which accepts clients that have no certificate yet.
"""

from __future__ import annotations

import hmac
import logging
from collections.abc import Awaitable, Callable
from copy import deepcopy

import trio

from daemon.access.accounts import HOUR_MS, voters_of
from daemon.access.client_renewal import DAY_MS, renewed_end_unix_ms
from daemon.access.revocation_cache import RevocationCache
from daemon.access.rights import actor_of, rights_of
from daemon.access.token_expiry import notice_for_user
from daemon.leader.context import VoterContext
from daemon.node.errors import Kind, Refused
from daemon.node.identity import keys
from daemon.node.identity.authority import cluster_of, open_for_clients
from daemon.node.identity.certificates import PeerIdentity, PeerKind
from daemon.node.identity.identity import Identity
from daemon.node.join_port.limits import AttemptLimiter
from daemon.state.draft import Draft
from proto.accounts_api_pb2 import Credential, ExchangeReply, ExchangeRequest, GetCallerReply
from proto.accounts_pb2 import Account
from proto.formats import tickets
from proto.process import clock
from proto.rules.metadata import EXPIRED, REVOKED
from raft.store import Store

# Checks one kind of proof and returns the reply. The second argument is the client's address. Raises Refused.
Exchange = Callable[[ExchangeRequest, str], Awaitable[ExchangeReply]]

logger = logging.getLogger(__name__)

SHORT_CERTIFICATE_MS = HOUR_MS
REGION_CERTIFICATE_MS = 30 * DAY_MS  # for linked clusters; long, because each exchange is written to the audit log
EXCHANGES_PER_SECOND_MAX = 20  # per account; each command that uses a token makes one
_TRACKED_ACCOUNTS_MAX = 1024


def requested_key(request: ExchangeRequest) -> keys.PublicKey:
    try:
        return keys.requested_key(request.certificate_request_pem)
    except ValueError as error:
        raise Refused(f"the certificate request was refused: {error}") from error


def credential(store: Store, identity: Identity, account: Account, key: keys.PublicKey, now_unix_ms: int) -> Credential:
    """Signs a certificate that never outlasts the account.

    A token's certificate is short-lived. Other accounts get the longest validity that their kind allows.
    """
    end_unix_ms = renewed_end_unix_ms(account, now_unix_ms) or account.expires_unix_ms
    if account.kind == Account.KIND_REGION:
        end_unix_ms = end_unix_ms or now_unix_ms + REGION_CERTIFICATE_MS
    if account.kind == Account.KIND_TOKEN or not end_unix_ms:
        end_unix_ms = min(filter(None, (end_unix_ms, now_unix_ms + SHORT_CERTIFICATE_MS)))
    cluster = cluster_of(store)
    valid_ms = end_unix_ms - now_unix_ms
    authority = open_for_clients(cluster, identity)
    caller = GetCallerReply(
        actor=actor_of(account),
        grants=account.grants,
        expires_unix_ms=account.expires_unix_ms,
        cluster_name=cluster.meta.name,
        cluster_id=cluster.meta.id,
    )
    return Credential(
        expiry_notice=notice_for_user(account, now_unix_ms),
        certificate_pem=authority.sign_account(key, cluster.meta.id, account.meta.id, now_unix_ms, valid_ms / DAY_MS),
        ca_certificate_pem=identity.ca_pem,
        valid_ms=valid_ms,
        voters=voters_of(store),
        caller=caller,
    )


class AccountExchange:
    """Exchanges tokens and invitations for certificates."""

    def __init__(self, voter: VoterContext, revocations: RevocationCache) -> None:
        self._voter = voter
        self._revocations = revocations
        self._exchanges = AttemptLimiter(EXCHANGES_PER_SECOND_MAX, 1000, _TRACKED_ACCOUNTS_MAX)

    async def __call__(self, request: ExchangeRequest, address: str) -> ExchangeReply:
        key = requested_key(request)
        voter = self._voter
        account = _authenticate(await voter.current_store(), request, key, clock.unix_ms())
        self._revocations.check(PeerIdentity(PeerKind.ACCOUNT, account.meta.id))
        now_ms = trio.current_time() * 1000
        if self._exchanges.wait_ms(account.meta.id, now_ms):
            problem = f"{actor_of(account)} is used more than {EXCHANGES_PER_SECOND_MAX} times a second; try again"
            raise Refused(problem, Kind.UNAVAILABLE)
        self._exchanges.note(account.meta.id, now_ms)
        if account.invitation_expires_unix_ms:

            def plan(draft: Draft) -> None:
                accepted_account = deepcopy(_authenticate(draft.store, request, key, draft.now_unix_ms))
                accepted_account.public_key_sha256 = keys.public_key_sha256(key)
                accepted_account.invitation_expires_unix_ms = 0
                draft.update(accepted_account)

            await voter.leading().writer.commit(plan, actor_of(account))
            logger.info("%s accepted its invitation from %s", actor_of(account), address)
        return ExchangeReply(credential=credential(voter.store, voter.identity, account, key, clock.unix_ms()))


def _authenticate(store: Store, request: ExchangeRequest, key: keys.PublicKey, now_unix_ms: int) -> Account:
    """Returns the account whose secret the request proves. Raises Refused (DENIED).

    A caller without the secret learns nothing about the account.
    """
    account = store.get(Account, request.account.account_id) or Account()
    secret = tickets.mask(request.account.masked_secret, account.secret_sha256, request.certificate_request_pem)
    if not hmac.compare_digest(tickets.digest(secret), account.secret_sha256):
        problem = "the cluster does not know this credential: it was replaced or removed; ask an admin for a new one"
        raise Refused(problem, Kind.DENIED, REVOKED)
    rights_of(store, PeerIdentity(PeerKind.ACCOUNT, account.meta.id), now_unix_ms)
    if 0 < account.invitation_expires_unix_ms <= now_unix_ms:
        raise Refused("the invitation has expired; ask an admin for a new one", Kind.DENIED, EXPIRED)
    if account.public_key_sha256 not in (b"", keys.public_key_sha256(key)):
        raise Refused(
            "the invitation was already used. If that was not you, ask an admin to run "
            f"`fairway auth revoke {account.meta.name}` and to invite you again",
            Kind.DENIED,
        )
    return account
