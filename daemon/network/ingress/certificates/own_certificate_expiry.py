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

LEFT_MS_WARN = 14 * 86_400_000  # or LIFETIME_LEFT_WARN of the lifetime, whichever is less
LIFETIME_LEFT_WARN = 0.2
CLOCK_SKEW_MS_MAX = 300_000
ContentOf = Callable[[str], bytes | None]  # by the id of a file


def file_ids(tls: RouteTls) -> list[str]:
    return [file.file_id for file in (tls.certificate, tls.key) if file.name]


def inspect_certificate(
    tls: RouteTls, known: OwnCertificate, content_of: ContentOf, now_unix_ms: int
) -> OwnCertificate:
    """Returns a certificate's dates (none if unreadable) and problem. Reuses those of `known` for the same files."""
    own = OwnCertificate(secret=tls.certificate.name, file_ids=file_ids(tls))
    if known.file_ids == own.file_ids and known.not_after_unix_ms:
        own.not_before_unix_ms = known.not_before_unix_ms
        own.not_after_unix_ms = known.not_after_unix_ms
    else:
        try:
            bundle = bundle_in(*(content_of(file_id) or b"" for file_id in own.file_ids))
        except (ValueError, Refused):
            return own
        own.not_before_unix_ms = bundle.not_before_unix_ms
        own.not_after_unix_ms = bundle.not_after_unix_ms
    if state := _state(own, now_unix_ms):
        own.problem = f"the certificate in secret {own.secret} {state}"
    return own


def is_valid(own: OwnCertificate, now_unix_ms: int) -> bool:
    return own.not_before_unix_ms - CLOCK_SKEW_MS_MAX <= now_unix_ms <= own.not_after_unix_ms


def certificate_warnings(store: Store, used: Iterable[RouteTls], content_of: ContentOf, now_unix_ms: int) -> list[str]:
    """Returns warnings for a deploy or new secret version whose files have passed `check_contents`. Raises Refused."""
    found = []
    for tls in {tuple(file_ids(route_tls)): route_tls for route_tls in used}.values():
        own = inspect_certificate(tls, OwnCertificate(), content_of, now_unix_ms)
        if not own.not_after_unix_ms:
            continue
        if not is_in_order(*(content_of(file_id) or b"" for file_id in own.file_ids)):
            require_level(
                store, MONITORING_LEVEL, f"secret {own.secret}: files that do not begin with the site's certificate"
            )
        if is_strict(store) and not is_valid(own, now_unix_ms):
            raise Refused(f"{own.problem}; a strict cluster takes only valid certificates")
        found.append(own.problem)
    return list(filter(None, found))


def _state(own: OwnCertificate, now_unix_ms: int) -> str:
    start = own.not_before_unix_ms
    end = own.not_after_unix_ms
    if now_unix_ms > end:
        return f"expired on {utc_text(end)}"
    if not is_valid(own, now_unix_ms):
        return f"is not valid before {utc_text(start)}"
    return (
        f"expires on {utc_text(end)}"
        if end - now_unix_ms < min(LEFT_MS_WARN, (end - start) * LIFETIME_LEFT_WARN)
        else ""
    )
