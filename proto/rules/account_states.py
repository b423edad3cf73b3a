"""Decides whether an account can be used. Pure."""

from __future__ import annotations

import enum

from proto.accounts_pb2 import Account


class State(enum.Enum):
    INVITED = "invited"
    ACTIVE = "active"
    EXPIRED = "expired"
    REVOKED = "revoked"


def state_of(account: Account, now_unix_ms: int) -> State:
    if account.revoked_unix_ms:
        return State.REVOKED
    if 0 < ends_unix_ms(account) <= now_unix_ms:
        return State.EXPIRED
    return State.INVITED if account.invitation_expires_unix_ms else State.ACTIVE


def ends_unix_ms(account: Account) -> int:
    """Returns when the account or its invitation expires, whichever is first, or 0 for never."""
    return min(filter(None, (account.expires_unix_ms, account.invitation_expires_unix_ms)), default=0)
