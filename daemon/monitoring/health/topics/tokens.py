"""Finds the tokens of programs that expire soon. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from daemon.access.token_expiry import expiry_notice, renewal_advice
from daemon.monitoring.health.context import HealthContext
from daemon.monitoring.health.findings import Check, warning
from daemon.monitoring.health.problems import Problem, from_finding
from proto.accounts_pb2 import Account
from proto.doctor_pb2 import Finding
from spec import alerts as names

TOKENS = Check("tokens", names.TOKEN_EXPIRING)


def _token_expiry(account: Account, now_unix_ms: int) -> Finding | None:
    notice = expiry_notice(account, now_unix_ms)
    return warning(TOKENS, notice, renewal_advice(account)) if notice else None


def token_findings(accounts: Iterable[Account], now_unix_ms: int) -> Iterator[Finding]:
    """Returns warnings for the tokens that expire soon, but not for those that have already expired."""
    return filter(
        None, (_token_expiry(account, now_unix_ms) for account in accounts if account.expires_unix_ms > now_unix_ms)
    )


def token_problems(account: Account, context: HealthContext) -> Iterator[Problem]:
    # The problem of an expired token is `excused`: a firing alert stays open, but no new alert starts.
    has_expired = account.expires_unix_ms <= context.now_unix_ms
    return from_finding(account, _token_expiry(account, context.now_unix_ms), excused=has_expired)
