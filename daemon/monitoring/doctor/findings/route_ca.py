"""Finds problems with the CA for routes. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from daemon.monitoring.doctor.findings.builders import note, warning
from daemon.monitoring.doctor.findings.cluster import CLUSTER
from proto.doctor_pb2 import Finding
from proto.http_pb2 import Certificate
from proto.route_ca_pb2 import RouteCaReply
from spec.http.routes import CLUSTER_ISSUER
from spec.pages import Page

LEFT_DAYS_WARN = 180
_CHECK = "route certificates"


def route_ca_findings(ca: RouteCaReply, certificates: Sequence[Certificate], now_unix_ms: int) -> Iterator[Finding]:
    for finding in _findings(ca, certificates, now_unix_ms):
        finding.where = CLUSTER
        yield finding


def _findings(ca: RouteCaReply, certificates: Sequence[Certificate], now_unix_ms: int) -> Iterator[Finding]:
    if ca.HasField("next"):
        yield note(
            _CHECK,
            "a new CA for routes is prepared, and does not sign yet",
            "when clients trust what `fairway route ca` prints, run `fairway route rotate-ca --finish`",
        )
    if all(certificate.issuer != CLUSTER_ISSUER for certificate in certificates):
        return
    advice = _advice()
    if ca.current.is_cluster_ca:
        message = "routes with `tls: cluster` are signed by the CA of hosts and operators, which can sign for any site"
        yield warning(_CHECK, message, advice)
    elif (expiry := route_ca_expiry(ca.current.expires_unix_ms - now_unix_ms)) is not None:
        yield expiry
    elif not ca.current.domains:
        yield note(_CHECK, "clients that trust the CA for routes accept its certificates for any site", advice)


def route_ca_expiry(left_ms: int | None) -> Finding | None:
    if left_ms is None or (days := left_ms // 86_400_000) >= LEFT_DAYS_WARN:
        return None
    return warning(_CHECK, f"the CA for routes expires in {max(days, 0)} days", _advice())


def _advice() -> str:
    return f"run `fairway route rotate-ca --domain DOMAIN`; see {Page.CERTIFICATES}"
