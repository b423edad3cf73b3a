"""Which client certificates can be renewed, for how long, and when. Pure."""

from __future__ import annotations

from cryptography import x509

from daemon.identity.certificates import OPERATOR_LIFETIME_DAYS, check_issued_by, validity_unix_ms
from proto.accounts_pb2 import Account

DAY_MS = 86_400_000
RENEW_EVERY_MS = 30 * DAY_MS  # early, so that a context survives eleven months without use
GAIN_MS_MIN = 60_000


def renewed_end_unix_ms(account: Account | None, now_unix_ms: int) -> int | None:
    """When a certificate that is renewed now would expire. None: the holder must present a token or log in again.

    `account` is None for an operator that has none."""
    if account is not None and account.kind not in (Account.KIND_USER, Account.KIND_OPERATOR):
        return None
    end_unix_ms = now_unix_ms + OPERATOR_LIFETIME_DAYS * DAY_MS
    return min(end_unix_ms, account.expires_unix_ms) if account is not None and account.expires_unix_ms else end_unix_ms


def is_due(certificate: x509.Certificate, signer: x509.Certificate, new_end_unix_ms: int, now_unix_ms: int) -> bool:
    """`signer`: the CA that signs new certificates."""
    try:
        check_issued_by(certificate, signer, now_unix_ms)
    except ValueError:
        return True
    end_unix_ms = validity_unix_ms(certificate)[1]
    gain_ms = new_end_unix_ms - end_unix_ms
    return gain_ms > RENEW_EVERY_MS or (gain_ms > GAIN_MS_MIN and end_unix_ms - now_unix_ms < RENEW_EVERY_MS)
