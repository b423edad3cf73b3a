"""Formats warnings about a context's expired or expiring certificate."""

from __future__ import annotations

import time
from dataclasses import dataclass

from connection import contexts
from connection.failure import CommandFailed

DAY_MS = 86_400_000
WARN_BEFORE_MS = 30 * DAY_MS
SHORT_LIVED_MS_MAX = 2 * DAY_MS  # covers certificates of logins and tokens, which are replaced on their next use
RENEWAL_HINT = (
    "to get a new one, run `fairway context add-admin` as root on a voter (with --export for another machine), "
    "or ask an admin for an invitation"
)


@dataclass(frozen=True)
class Validity:
    begins_unix_ms: int
    ends_unix_ms: int

    @classmethod
    def of(cls, certificate_pem: bytes) -> Validity | None:
        """Returns the certificate's validity period, or None if it cannot be parsed."""
        from cryptography import x509  # slow to load, and most commands do not need it

        try:
            certificate = x509.load_pem_x509_certificate(certificate_pem)
        except ValueError:
            return None
        moments = certificate.not_valid_before_utc, certificate.not_valid_after_utc
        return cls(*(round(moment.timestamp() * 1000) for moment in moments))

    @property
    def is_short_lived(self) -> bool:
        return self.ends_unix_ms - self.begins_unix_ms <= SHORT_LIVED_MS_MAX

    def problem(self, name: str) -> str:
        """Returns why the certificate of context `name` is not valid now, or "" if it is."""
        if _now_unix_ms() >= self.ends_unix_ms:
            return f"the certificate of context {name} expired on {date(self.ends_unix_ms)}; {RENEWAL_HINT}"
        if _now_unix_ms() < self.begins_unix_ms:
            return (
                f"the certificate of context {name} is not valid before {date(self.begins_unix_ms)}; "
                "check the clocks of this machine and of the hosts"
            )
        return ""

    def warning(self, name: str) -> str:
        """Returns a warning if a long-lived certificate is invalid or expires soon, or else ""."""
        if self.is_short_lived:
            return ""
        if (problem := self.problem(name)) or not ends_soon(self.ends_unix_ms):
            return problem
        return (
            f"the certificate of context {name} expires on {date(self.ends_unix_ms)}; "
            f"`fairway --context {name} status` renews it unless its account ends then or its files are read-only; "
            f"{RENEWAL_HINT}"
        )


def of_context(stored_contexts: contexts.Contexts, context: contexts.Context) -> Validity | None:
    """Returns the validity period of the context's certificate, or None if it has no readable one."""
    try:
        return None if context.is_ssh else Validity.of(contexts.read_pem(stored_contexts, context)["certificate"])
    except CommandFailed:
        return None


def ends_soon(ends_unix_ms: int) -> bool:
    return ends_unix_ms - _now_unix_ms() < WARN_BEFORE_MS


def date(unix_ms: int) -> str:
    return time.strftime("%Y-%m-%d %H:%M UTC", time.gmtime(unix_ms // 1000))


def _now_unix_ms() -> int:
    return time.time_ns() // 1_000_000
