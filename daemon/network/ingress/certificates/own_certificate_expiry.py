"""Reads the validity dates of certificates that users supply in secrets, and warns about them. Pure."""

from __future__ import annotations

from collections.abc import Callable, Iterable

from daemon.node.errors import Refused
from daemon.state.level import require_level
from daemon.state.permissions import is_strict
from proto.http_pb2 import OwnCertificate, RouteTls
from proto.rules.levels import MONITORING_LEVEL
from raft.store import Store
from spec.formatting import utc_text
from spec.http.certificates import bundle_in, is_in_order

# Warn when the time until expiry is less than both LEFT_MS_WARN and the fraction LIFETIME_LEFT_WARN of the lifetime.
LEFT_MS_WARN = 14 * 86_400_000
LIFETIME_LEFT_WARN = 0.2
CLOCK_SKEW_MS_MAX = 300_000
ContentOf = Callable[[str], bytes | None]  # takes a file's id


def file_ids(tls: RouteTls) -> list[str]:
    return [file.file_id for file in (tls.certificate, tls.key) if file.name]


def inspect_certificate(
    tls: RouteTls, previous: OwnCertificate, content_of: ContentOf, now_unix_ms: int
) -> OwnCertificate:
    """Returns a certificate's validity dates and its problem, if any.

    The dates are unset if the files are unreadable. They are copied from `previous` if that describes the same files.
    """
    certificate = OwnCertificate(secret=tls.certificate.name, file_ids=file_ids(tls))
    if previous.file_ids == certificate.file_ids and previous.not_after_unix_ms:
        certificate.not_before_unix_ms = previous.not_before_unix_ms
        certificate.not_after_unix_ms = previous.not_after_unix_ms
    else:
        try:
            bundle = bundle_in(*(content_of(file_id) or b"" for file_id in certificate.file_ids))
        except (ValueError, Refused):
            return certificate
        certificate.not_before_unix_ms = bundle.not_before_unix_ms
        certificate.not_after_unix_ms = bundle.not_after_unix_ms
    if state := _validity_problem(certificate, now_unix_ms):
        certificate.problem = f"the certificate in secret {certificate.secret} {state}"
    return certificate


def is_valid(certificate: OwnCertificate, now_unix_ms: int) -> bool:
    return certificate.not_before_unix_ms - CLOCK_SKEW_MS_MAX <= now_unix_ms <= certificate.not_after_unix_ms


def certificate_warnings(store: Store, used: Iterable[RouteTls], content_of: ContentOf, now_unix_ms: int) -> list[str]:
    """Returns warnings about the certificates of a deploy or of a new secret version.

    The content of their files must already have been validated. Raises Refused if a chain is out of order and some host
    is too old to accept that, or if a strict cluster (one with tighter security defaults) gets an invalid certificate.
    """
    warnings = []
    for tls in {tuple(file_ids(route_tls)): route_tls for route_tls in used}.values():
        certificate = inspect_certificate(tls, OwnCertificate(), content_of, now_unix_ms)
        if not certificate.not_after_unix_ms:
            continue
        if not is_in_order(*(content_of(file_id) or b"" for file_id in certificate.file_ids)):
            require_level(
                store,
                MONITORING_LEVEL,
                f"secret {certificate.secret}: files that do not begin with the site's certificate",
            )
        if is_strict(store) and not is_valid(certificate, now_unix_ms):
            raise Refused(f"{certificate.problem}; a strict cluster takes only valid certificates")
        warnings.append(certificate.problem)
    return list(filter(None, warnings))


def _validity_problem(certificate: OwnCertificate, now_unix_ms: int) -> str:
    start = certificate.not_before_unix_ms
    end = certificate.not_after_unix_ms
    if now_unix_ms > end:
        return f"expired on {utc_text(end)}"
    if not is_valid(certificate, now_unix_ms):
        return f"is not valid before {utc_text(start)}"
    return (
        f"expires on {utc_text(end)}"
        if end - now_unix_ms < min(LEFT_MS_WARN, (end - start) * LIFETIME_LEFT_WARN)
        else ""
    )
