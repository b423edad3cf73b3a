"""Plans the renewal of a token, and the revocation of its old secrets. Pure.

A token is stored as an `Account` with one secret. A new secret gets a new account, which takes over the token's name
and grants. The old account stays as NAME:old-N for the overlap, the grace period in which both secrets work.
Certificates and streams belong to an account, so they become invalid with the secret that authenticated them, on older
versions too. Finally the old account is revoked, so that no restored backup brings it back.
"""

from __future__ import annotations

import math

from daemon.access.accounts import (
    PRUNE_BATCH_MAX,
    VALID_MS_MAX,
    find_account,
    issue_secret,
    new_account,
    old_secrets_of,
    redacted,
    require_newest_secret,
)
from daemon.access.revocations import add_revocation
from daemon.access.rights import actor_of
from daemon.node.errors import Kind, Refused
from daemon.node.known_peers import has_voter_role
from daemon.state.draft import Draft
from daemon.state.level import require_build_feature
from proto import objects_pb2 as objects
from proto.accounts_api_pb2 import RenewTokenReply, RenewTokenRequest, VoterAddress
from proto.accounts_pb2 import Account
from proto.rules.account_states import State, state_of
from spec.formatting import utc_text

OLD_SECRETS_MAX = 4  # per token: how many old secrets may be valid at once


def plan_renew(draft: Draft, request: RenewTokenRequest, actor: str, revocation_key: bytes) -> RenewTokenReply:
    """Gives a token a new secret, and limits all its earlier ones to the overlap. Raises Refused."""
    store = draft.store
    now_unix_ms = draft.now_unix_ms
    token = find_account(store, request.name)
    _check(token, request)
    valid_ms = request.valid_ms if request.HasField("valid_ms") else _lifetime_ms(token)
    renewed_token = new_account(token.meta.name, Account.KIND_TOKEN, token.grants, valid_ms and now_unix_ms + valid_ms)
    addresses = request.addresses or [VoterAddress.FromString(address) for address in token.addresses]
    reply = RenewTokenReply(text=issue_secret(store, renewed_token, actor, addresses))
    end_unix_ms = now_unix_ms + min(request.overlap_ms, valid_ms or request.overlap_ms)
    overlapping_secrets = []
    for old_account in (*old_secrets_of(store, token), token):
        if request.overlap_ms and state_of(old_account, now_unix_ms) is State.ACTIVE:
            overlapping_secrets.append(_keep_until(draft, old_account, renewed_token, end_unix_ms))
        else:
            _revoke_and_delete(draft, old_account, revocation_key)
    if overlapping_secrets:
        _check_overlap(draft, overlapping_secrets)
        reply.overlap_ends_unix_ms = max(account.expires_unix_ms for account in overlapping_secrets)
    if overlapping_secrets and reply.overlap_ends_unix_ms < now_unix_ms + request.overlap_ms:
        until = utc_text(reply.overlap_ends_unix_ms)
        reply.warnings.append(f"the overlap ends early, at {until}: the old or the new secret expires then")
    reply.account.CopyFrom(redacted(draft.create(renewed_token)))
    return reply


def plan_revoke_old_secrets(draft: Draft, revocation_key: bytes) -> None:
    """Revokes and deletes old secrets that have expired, or whose token a leader of an older version revoked."""

    def has_ended(old_account: Account) -> bool:
        token = draft.store.get(Account, old_account.old_secret.successor_id)
        return (
            token is None or bool(token.revoked_unix_ms) or state_of(old_account, draft.now_unix_ms) is not State.ACTIVE
        )

    ended_accounts = [
        account for account in draft.store.table(Account) if account.HasField("old_secret") and has_ended(account)
    ]
    for account in ended_accounts[:PRUNE_BATCH_MAX]:
        _revoke_and_delete(draft, account, revocation_key)


def _check(token: Account, request: RenewTokenRequest) -> None:
    if token.kind != Account.KIND_TOKEN:
        raise Refused(f"{actor_of(token)} is not a token; `fairway auth ls` lists the kinds", Kind.NOT_POSSIBLE)
    require_newest_secret(token)
    if token.revoked_unix_ms:
        raise Refused(
            f"{actor_of(token)} was revoked, which is permanent; `fairway auth token create` makes a new one",
            Kind.NOT_POSSIBLE,
        )
    if not all(0 <= duration_ms <= VALID_MS_MAX for duration_ms in (request.valid_ms, request.overlap_ms)):
        raise Refused("a token or an overlap can last for ten years at most")


def _check_overlap(draft: Draft, overlapping_secrets: list[Account]) -> None:
    if len(overlapping_secrets) > OLD_SECRETS_MAX:
        raise Refused(
            f"{OLD_SECRETS_MAX} old secrets of this token still work; end one with `fairway auth revoke "
            f"{overlapping_secrets[0].meta.name}`, or all with --overlap 0",
            Kind.EXHAUSTED,
        )
    # A leader of an older version would leave the old secrets alone when it revokes the token.
    voters = draft.store.table(objects.Node).where(has_voter_role)
    require_build_feature(voters, objects.BUILD_FEATURE_TOKEN_OVERLAP, "an --overlap other than 0")


def _lifetime_ms(token: Account) -> int:
    """Returns the token's original lifetime, or 0 if it never expires."""
    # Round up, because the creation time is set just after the expiry is computed.
    seconds = math.ceil((token.expires_unix_ms - token.meta.created_unix_ms) / 1000)
    return max(seconds, 1) * 1000 if token.expires_unix_ms else 0


def _keep_until(draft: Draft, old_account: Account, successor: Account, end_unix_ms: int) -> Account:
    updated_account = draft.edit(old_account)
    if not old_account.HasField("old_secret"):
        table = draft.store.table(Account)
        names = (f"{old_account.meta.name}:old-{number}" for number in range(1, len(table) + 1))
        updated_account.meta.name = next(name for name in names if table.unique("name", name) is None)
        updated_account.old_secret.expires_unix_ms = old_account.expires_unix_ms
    updated_account.old_secret.successor_id = successor.meta.id
    updated_account.expires_unix_ms = min(old_account.expires_unix_ms or end_unix_ms, end_unix_ms)
    return updated_account


def _revoke_and_delete(draft: Draft, old_account: Account, revocation_key: bytes) -> None:
    add_revocation(draft, old_account, revocation_key)
    draft.delete(old_account)
