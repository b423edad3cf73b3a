"""Finds problems with the certificates of routes, for `doctor` and for alerts. Pure.

`certificate.own` describes a certificate that the user supplied in a secret, rather than one from an issuer.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterator, Sequence

from daemon.monitoring.health.findings import Check, error, format_list, warning
from daemon.monitoring.health.topics.machine import CERTIFICATE_LEFT_MS_WARN
from daemon.state.tenants import advice_on
from proto.doctor_pb2 import Finding
from proto.http_pb2 import Certificate
from spec import alerts as names
from spec.formatting import utc_text
from spec.pages import Page

ROUTE_CERTIFICATES = Check("route certificates", names.CERTIFICATE_EXPIRING)
LIFETIME_LEFT_MIN = 0.05  # with less than this fraction of its lifetime left, a certificate's renewal is overdue


def certificate_findings(certificates: Sequence[Certificate], now_unix_ms: int) -> Iterator[Finding]:
    by_secret: dict[tuple[str, ...], list[Certificate]] = {}  # one secret may serve many host names
    for certificate in sorted(certificates, key=lambda certificate: certificate.meta.name):
        if certificate.own.problem:
            by_secret.setdefault(tuple(certificate.own.file_ids), []).append(certificate)
    yield from (_supplied_certificate_finding(group, now_unix_ms) for group in by_secret.values())
    yield from filter(None, (_certificate_finding(certificate, now_unix_ms) for certificate in certificates))


def _supplied_certificate_finding(certificates: Sequence[Certificate], now_unix_ms: int) -> Finding:
    """Returns one finding for all host names that use the same user-supplied certificate."""
    supplied = certificates[0].own
    hosts = format_list([certificate.meta.name for certificate in certificates])
    works_tomorrow = supplied.not_before_unix_ms <= now_unix_ms < supplied.not_after_unix_ms - 86_400_000
    advice = advice_on(certificates[0], f"deploy a new one, or run `fairway secret rotate {supplied.secret} FILE`")
    return (warning if works_tomorrow else error)(ROUTE_CERTIFICATES, f"{hosts}: {supplied.problem}", advice)


def _certificate_finding(certificate: Certificate, now_unix_ms: int) -> Finding | None:
    left_ms = certificate.not_after_unix_ms - now_unix_ms
    lifetime_ms = certificate.not_after_unix_ms - certificate.not_before_unix_ms
    overdue = certificate.issuer and lifetime_ms and left_ms < lifetime_ms * LIFETIME_LEFT_MIN
    if not (certificate.problem or overdue):
        return None
    hours = left_ms // 3_600_000
    state = (
        f"has a certificate for {hours} more hours, and gets no new one" if hours >= 0 else "has no valid certificate"
    )
    message = f"{certificate.meta.name} {state}: {certificate.problem or 'it was not renewed in time'}"
    advice = f"see {Page.CERTIFICATES}"
    if certificate.failures:
        advice = f"the next order is at {utc_text(certificate.renew_unix_ms)}; {advice}"
        if certificate.limited_until_unix_ms <= now_unix_ms:
            advice += f", then run `fairway route retry {shlex.quote(certificate.meta.name)}`"
    return (warning if hours >= 24 else error)(ROUTE_CERTIFICATES, message, advice)


def certificate_expiry(certificate: Certificate, now_unix_ms: int) -> Finding | None:
    """Returns the certificate's finding once expiry is near; until then, a failed renewal has many retries left."""
    if certificate.own.problem:
        return _supplied_certificate_finding([certificate], now_unix_ms)
    near = certificate.not_after_unix_ms - now_unix_ms < CERTIFICATE_LEFT_MS_WARN
    return _certificate_finding(certificate, now_unix_ms) if near else None
