"""Finds the tokens of programs that expire soon. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from daemon.access.token_expiry import expiry_notice, renewal_advice
from daemon.monitoring.doctor.findings.builders import warning
from proto.accounts_pb2 import Account
from proto.doctor_pb2 import Finding


def token_expiry(account: Account, now_unix_ms: int) -> Finding | None:
    notice = expiry_notice(account, now_unix_ms)
    return warning("tokens", notice, renewal_advice(account)) if notice else None


def token_findings(accounts: Iterable[Account], now_unix_ms: int) -> Iterator[Finding]:
    """Returns warnings for the tokens that expire soon, but not for those that have already expired."""
    return filter(
        None, (token_expiry(account, now_unix_ms) for account in accounts if account.expires_unix_ms > now_unix_ms)
    )
