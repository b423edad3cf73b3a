"""Revocations as the store keeps them, and which of those that a host returns the leader believes. Pure.

A revocation carries a proof that only voters could know before it. So a worker can return the revocations that it
was told of, and cannot invent any."""

from __future__ import annotations

import hashlib
import hmac
import json
import secrets
from collections.abc import Iterable
from copy import deepcopy

from daemon.access.rights import actor_of, revocation_id
from daemon.identity.certificates import PeerIdentity, PeerKind
from daemon.ids import is_id
from proto import objects_pb2 as objects
from proto.accounts_pb2 import Account, Revocation
from raft.store import Store
from raft.transaction import TransactionBuilder

REVOCATIONS_MAX = 10_000
RETURNED_AT_ONCE_MAX = 200
_PROOF_BYTES = 16
_NAME_CHARACTERS_MAX = 300


def new_proof() -> bytes:
    return secrets.token_bytes(_PROOF_BYTES)


def revocation_id_of(account: Account) -> str:
    is_operator = account.kind == Account.KIND_OPERATOR
    return revocation_id(PeerIdentity(PeerKind.OPERATOR, account.meta.name)) if is_operator else account.meta.id


def add_revocation(
    builder: TransactionBuilder, store: Store, account: Account, cluster_key: bytes, *, bans: bool = False
) -> None:
    """Never refuses: at the bound, the oldest revocation of an account that is gone makes room. `bans`: who has it
    through OIDC may not log in again."""
    table, identifier = store.table(Revocation), revocation_id_of(account)
    if identifier in table:
        return
    revocation = _revocation(identifier, actor_of(account), account, cluster_key)
    if bans and account.HasField("oidc"):
        revocation.banned.CopyFrom(account.oidc)
        revocation.ban_proof = _ban_proof(revocation, cluster_key)
    builder.create(revocation)
    if len(table) >= REVOCATIONS_MAX:
        spare = [each for each in table if each.meta.id not in store.table(Account) and not is_of_operator(each)]
        if spare:
            builder.delete(min(spare, key=lambda each: each.meta.created_unix_ms))


def is_of_operator(revocation: Revocation) -> bool:
    """An operator needs no account, so its revocation is all that keeps it out."""
    return revocation.meta.name.startswith(f"{PeerKind.OPERATOR.value}/")


def plan_return(
    store: Store, returned: Iterable[Revocation], trusted: bool, cluster_key: bytes, now_unix_ms: int
) -> tuple[TransactionBuilder, list[str]]:
    """Also returns who is revoked again. `trusted`: they come from a voter, which could revoke anybody anyway."""
    builder, actors = TransactionBuilder(), []
    accounts = {revocation_id_of(account): account for account in store.table(Account)}
    names = {account.meta.name for account in accounts.values()}
    for identifier, given in {each.meta.id: each for each in returned}.items():
        if identifier in store.table(Revocation) or not is_id(identifier):
            continue
        account = accounts.get(identifier)
        if account is None and given.HasField("banned"):
            if trusted or hmac.compare_digest(given.ban_proof, _ban_proof(given, cluster_key)):
                banned = _banned_account(given, names, now_unix_ms)
                names.add(banned.meta.name)
                add_revocation(builder.create(banned), store, banned, cluster_key, bans=True)
                actors.append(actor_of(banned))
            continue
        actor = actor_of(account) if account is not None else given.meta.name[:_NAME_CHARACTERS_MAX]
        if account is None and identifier != revocation_id(PeerIdentity(PeerKind.OPERATOR, actor.partition("/")[2])):
            continue  # created after the backup, so nothing was revived
        revocation = _revocation(identifier, actor, account or Account(), cluster_key)
        if not trusted and not hmac.compare_digest(given.proof, revocation.proof):
            continue
        if account is None:
            revocation.meta.name = f"{PeerKind.OPERATOR.value}/{actor.partition('/')[2]}"
        elif not account.revoked_unix_ms:
            revoked = deepcopy(account)
            revoked.revoked_unix_ms = now_unix_ms
            builder.update(revoked)
        builder.create(revocation)
        actors.append(revocation.meta.name)
    return builder, actors


def _banned_account(given: Revocation, taken: set[str], now_unix_ms: int) -> Account:
    word, _, name = given.meta.name[:_NAME_CHARACTERS_MAX].partition("/")
    meta = objects.Meta(id=given.meta.id, name=f"{given.meta.id}-{name}" if name in taken else name, format=1)
    kind = Account.KIND_PIPELINE if word == "pipeline" else Account.KIND_LOGIN
    return Account(meta=meta, kind=kind, oidc=given.banned, revoked_unix_ms=now_unix_ms, revocation_proof=new_proof())


def _ban_proof(revocation: Revocation, cluster_key: bytes) -> bytes:
    said = [revocation.meta.id, revocation.meta.name, revocation.banned.issuer, revocation.banned.subject]
    return hmac.digest(cluster_key, f"fairway/ban/{json.dumps(said)}".encode(), hashlib.sha256)[:_PROOF_BYTES]


def _revocation(identifier: str, actor: str, account: Account, cluster_key: bytes) -> Revocation:
    # A backup may have no account for an operator, so that proof comes from what every backup has.
    derived = hmac.digest(cluster_key, f"fairway/revocation/{identifier}".encode(), hashlib.sha256)[:_PROOF_BYTES]
    meta = objects.Meta(id=identifier, name=actor, format=1)
    is_extended = account.kind in (Account.KIND_LOGIN, Account.KIND_PIPELINE)  # by each login
    expires_unix_ms = 0 if is_extended else account.expires_unix_ms
    return Revocation(meta=meta, proof=account.revocation_proof or derived, expires_unix_ms=expires_unix_ms)
