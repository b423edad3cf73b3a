"""Decides when to warn admins, and the token's user, that a token is about to expire. Pure."""

from __future__ import annotations

from proto.accounts_pb2 import Account
from spec.formatting import utc_text

NOTICE_MS_MAX = 14 * 86_400_000
NOTICE_SHARE_MAX = 1 / 3  # the warning starts no earlier than this fraction of the token's lifetime before it expires
EXPIRED_MS_MAX = 86_400_000  # a token is still reported for this long after it has expired
LIFETIME_MS_MIN = 12 * 3_600_000  # a token with a shorter life is meant to expire


def expiry_notice(account: Account, now_unix_ms: int) -> str:
    """Returns a message if the account is a token that expires soon or has just expired, and otherwise ""."""
    if account.HasField("old_secret"):
        return ""
    lifetime_ms = account.expires_unix_ms - account.meta.created_unix_ms
    if account.kind != Account.KIND_TOKEN or account.revoked_unix_ms or lifetime_ms < LIFETIME_MS_MIN:
        return ""
    remaining_ms = account.expires_unix_ms - now_unix_ms
    if not -EXPIRED_MS_MAX < remaining_ms <= min(NOTICE_MS_MAX, lifetime_ms * NOTICE_SHARE_MAX):
        return ""
    return f"the token {account.meta.name} is valid only until {utc_text(account.expires_unix_ms)}"


def notice_for_user(account: Account, now_unix_ms: int) -> str:
    """Returns the warning for a command that uses the account's secret, or ""."""
    if account.HasField("old_secret"):
        return f"this token was renewed, and its old secret works only until {utc_text(account.expires_unix_ms)}"
    return expiry_notice(account, now_unix_ms)


def renewal_advice(account: Account) -> str:
    return f"run `fairway auth token renew {account.meta.name}`, and give its users the new secret"
