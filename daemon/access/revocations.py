"""Stores revocations, and checks those that hosts send back to a leader that was restored from a backup. Pure.

A revocation carries a proof that only voters can make, so a worker can send back the revocations that it received but
cannot invent any.

An operator is an admin whose certificate was issued by the root user on a voter.
"""

from __future__ import annotations

import hashlib
import hmac
import json
from collections.abc import Iterable
from copy import deepcopy

from daemon.access.rights import actor_of, revocation_id
from daemon.node.identity.authority import ca_context, cluster_of
from daemon.node.identity.certificates import PeerIdentity, PeerKind
from daemon.node.identity.identity import Identity
from daemon.node.identity.key_wrapping import cluster_key_for
from daemon.node.identity.sealing import unseal
from daemon.node.ids import is_id
from daemon.state.draft import Draft
from proto import objects_pb2 as objects
from proto.accounts_pb2 import Account, Revocation
from raft.store import Store

REVOCATIONS_MAX = 10_000
RETURNED_AT_ONCE_MAX = 200
_PROOF_BYTES = 16
_NAME_CHARACTERS_MAX = 300


def revocation_key(store: Store, identity: Identity) -> bytes:
    """Returns the key for the proofs. Raises Refused on a worker.

    The key is the same in every backup: it is derived from the cluster's first encryption key, and is stored when that
    key is replaced.
    """
    cluster = cluster_of(store)
    cluster_key = cluster_key_for(store, identity)
    if cluster.revocation_key_sealed:
        return unseal(cluster_key, cluster.revocation_key_sealed, ca_context(cluster.meta.id))
    return hmac.digest(cluster_key, b"fairway/revocations", hashlib.sha256)


def revocation_id_of(account: Account) -> str:
    is_operator = account.kind == Account.KIND_OPERATOR
    return revocation_id(PeerIdentity(PeerKind.OPERATOR, account.meta.name)) if is_operator else account.meta.id


def add_revocation(draft: Draft, account: Account, key: bytes, *, bans: bool = False) -> None:
    """Adds a revocation for the account, and never refuses.

    At the limit, the oldest revocation of a deleted account is dropped to make room. With `bans`, the account's OIDC
    identity may not log in again.
    """
    table = draft.store.table(Revocation)
    if revocation_id_of(account) in table:
        return
    draft.create(_revocation(account, key, bans))
    if len(table) >= REVOCATIONS_MAX:
        droppable_revocations = [
            revocation
            for revocation in table
            if revocation.meta.id not in draft.store.table(Account) and not is_of_operator(revocation)
        ]
        if droppable_revocations:
            draft.delete(min(droppable_revocations, key=lambda revocation: revocation.meta.created_unix_ms))


def is_of_operator(revocation: Revocation) -> bool:
    """Returns whether it revokes an operator, who needs no account and so is kept out by the revocation alone."""
    return revocation.meta.name.startswith(f"{PeerKind.OPERATOR.value}/")


def plan_restore_revocations(draft: Draft, returned: Iterable[Revocation], trusted: bool, key: bytes) -> list[str]:
    """Restores revocations that a host sent back, and returns the names of the accounts that are revoked again.

    `trusted` skips the check of the proof. It is set for a voter, which could revoke anybody anyway.
    """
    actors = []
    accounts = {revocation_id_of(account): account for account in draft.store.table(Account)}
    names = {account.meta.name for account in accounts.values()}
    for identifier, returned_revocation in {revocation.meta.id: revocation for revocation in returned}.items():
        if identifier in draft.store.table(Revocation) or not is_id(identifier):
            continue
        if not trusted and not hmac.compare_digest(returned_revocation.proof, _proof(returned_revocation, key)):
            continue
        account = accounts.get(identifier)
        bans = returned_revocation.HasField("banned")
        name = returned_revocation.meta.name[:_NAME_CHARACTERS_MAX].partition("/")[2]
        if account is not None:
            if not account.revoked_unix_ms:
                account = deepcopy(account)
                account.revoked_unix_ms = draft.now_unix_ms
                draft.update(account)
        elif bans:
            account = _banned_account(returned_revocation, names, draft.now_unix_ms)
            names.add(account.meta.name)
            draft.create(account)
        elif identifier == revocation_id(PeerIdentity(PeerKind.OPERATOR, name)):
            account = Account(meta=objects.Meta(name=name), kind=Account.KIND_OPERATOR)
        else:
            continue  # the account was created after the backup, so the restore did not bring it back
        draft.create(_revocation(account, key, bans))
        actors.append(actor_of(account))
    return actors


def _banned_account(revocation: Revocation, taken_names: set[str], now_unix_ms: int) -> Account:
    kind_name, _, name = revocation.meta.name[:_NAME_CHARACTERS_MAX].partition("/")
    meta = objects.Meta(
        id=revocation.meta.id, name=f"{revocation.meta.id}-{name}" if name in taken_names else name, format=1
    )
    kind = Account.KIND_PIPELINE if kind_name == "pipeline" else Account.KIND_LOGIN
    return Account(meta=meta, kind=kind, oidc=revocation.banned, revoked_unix_ms=now_unix_ms)


def _revocation(account: Account, key: bytes, bans: bool) -> Revocation:
    revocation = Revocation(meta=objects.Meta(id=revocation_id_of(account), name=actor_of(account), format=1))
    if account.HasField("old_secret"):
        revocation.expires_unix_ms = account.old_secret.expires_unix_ms
    elif account.kind not in (Account.KIND_LOGIN, Account.KIND_PIPELINE):  # each login extends these accounts
        revocation.expires_unix_ms = account.expires_unix_ms
    elif bans:
        revocation.banned.CopyFrom(account.oidc)
    revocation.proof = _proof(revocation, key)
    return revocation


def _proof(revocation: Revocation, key: bytes) -> bytes:
    signed_fields = [revocation.meta.id, revocation.meta.name, revocation.banned.issuer, revocation.banned.subject]
    return hmac.digest(key, json.dumps(signed_fields).encode(), hashlib.sha256)[:_PROOF_BYTES]
