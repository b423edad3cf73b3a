"""Decides whether, when and for how long client certificates are renewed, and records accounts' keys. Pure.

An operator is an admin whose certificate was issued by the root user on a voter, so it may have no stored account.
"""

from __future__ import annotations

from copy import deepcopy

from cryptography import x509

from daemon.node.identity.certificates import (
    OPERATOR_LIFETIME_DAYS,
    PeerIdentity,
    PeerKind,
    check_issued_by,
    validity_unix_ms,
)
from daemon.node.identity.keys import PublicKey, public_key_sha256
from daemon.state.draft import Draft
from proto.accounts_pb2 import ROLE_ADMIN, Account, Grant
from proto.contexts_pb2 import RecordAdminRequest
from proto.objects_pb2 import Meta
from proto.rules.levels import ACCESS_LEVEL
from raft.cluster_level import feature_level_of
from raft.store import Store

DAY_MS = 86_400_000
RENEW_EVERY_MS = 30 * DAY_MS  # renewing this early keeps credentials valid through eleven months without use
GAIN_MS_MIN = 60_000  # a renewal must extend the certificate's validity by more than this
KEYS_MAX = 16  # public keys recorded per account


def renewed_end_unix_ms(account: Account | None, now_unix_ms: int) -> int | None:
    """Returns when a certificate renewed now would expire; None if the holder must present a token or log in again.

    `account` is None for an operator without a stored account.
    """
    if account is not None and account.kind not in (Account.KIND_USER, Account.KIND_OPERATOR):
        return None
    end_unix_ms = now_unix_ms + OPERATOR_LIFETIME_DAYS * DAY_MS
    return min(end_unix_ms, account.expires_unix_ms) if account is not None and account.expires_unix_ms else end_unix_ms


def is_due(certificate: x509.Certificate, signer: x509.Certificate, new_end_unix_ms: int, now_unix_ms: int) -> bool:
    """Returns whether the certificate should be renewed now. `signer` is the CA that signs new certificates."""
    try:
        check_issued_by(certificate, signer, now_unix_ms)
    except ValueError:
        return True
    end_unix_ms = validity_unix_ms(certificate)[1]
    gain_ms = new_end_unix_ms - end_unix_ms
    return gain_ms > RENEW_EVERY_MS or (gain_ms > GAIN_MS_MIN and end_unix_ms - now_unix_ms < RENEW_EVERY_MS)


def account_of(store: Store, peer: PeerIdentity) -> Account | None:
    if peer.kind is PeerKind.ACCOUNT:
        return store.get(Account, peer.name)
    account = store.table(Account).unique("name", peer.name)
    return account if account is not None and account.kind == Account.KIND_OPERATOR else None


def knows_key(account: Account, key: PublicKey) -> bool:
    """Returns whether the cluster itself certified `key`, which a stolen CA cannot fake."""
    return public_key_sha256(key) in (account.public_key_sha256, *account.renewed_keys_sha256)


def is_unrecorded(store: Store, peer: PeerIdentity, key: PublicKey) -> bool:
    """Returns whether the key has yet to be recorded in an account. A renewal records it, and a CA rotation needs that.

    This applies to the cluster's first operator, to an operator whose issuing voter was lost before it recorded the
    key, and to any key that is newer than a restored backup.
    """
    if feature_level_of(store) < ACCESS_LEVEL:
        return False
    if (account := account_of(store, peer)) is not None:
        return not knows_key(account, key)
    return peer.kind is PeerKind.OPERATOR and store.table(Account).unique("name", peer.name) is None


def plan_new_key(draft: Draft, peer: PeerIdentity, key: PublicKey) -> None:
    if peer.kind is PeerKind.OPERATOR and feature_level_of(draft.store) >= ACCESS_LEVEL:
        plan_admin(draft, RecordAdminRequest(name=peer.name, public_key_sha256=public_key_sha256(key)))
        return
    if (account := account_of(draft.store, peer)) is None:
        return
    account = _with_key(account, public_key_sha256(key))
    if account.invitation_expires_unix_ms:  # the invitation was accepted after the restored backup was made
        account.public_key_sha256 = public_key_sha256(key)
        account.invitation_expires_unix_ms = 0
    draft.update(account)


def plan_admin(draft: Draft, admin: RecordAdminRequest) -> None:
    """Creates or completes an operator's account. A revoked account stays revoked."""
    stored_account = draft.store.table(Account).unique("name", admin.name)
    if stored_account is not None and stored_account.kind != Account.KIND_OPERATOR:
        return
    new_account = Account(
        meta=Meta(id=draft.new_id(), name=admin.name), kind=Account.KIND_OPERATOR, grants=[Grant(role=ROLE_ADMIN)]
    )
    account = _with_key(stored_account or new_account, admin.public_key_sha256)
    if not account.issued_on:
        account.issued_on = admin.issued_on
        account.issued_unix_ms = admin.issued_unix_ms
    if stored_account is None:
        draft.create(account)
        return
    if account != stored_account:
        draft.update(account)


def _with_key(account: Account, key_sha256: bytes) -> Account:
    updated_account = deepcopy(account)
    if key_sha256 and key_sha256 not in updated_account.renewed_keys_sha256:
        updated_account.renewed_keys_sha256[:] = [*account.renewed_keys_sha256, key_sha256][-KEYS_MAX:]
    return updated_account
