"""Finds problems with the cluster's certificate authorities: the CA for hosts and the CA for routes. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from daemon.monitoring.health.context import HealthContext
from daemon.monitoring.health.findings import Check, note, warning
from daemon.monitoring.health.problems import Problem, from_finding
from daemon.monitoring.health.topics.certificates import ROUTE_CERTIFICATES
from proto import objects_pb2 as objects
from proto.doctor_pb2 import Finding
from proto.http_pb2 import Certificate
from proto.route_ca_pb2 import RouteCaReply
from spec import alerts as names
from spec.http.routes import CLUSTER_ISSUER
from spec.pages import Page

HOST_CA = Check("certificate authority", names.CERTIFICATE_EXPIRING)
_ROUTE_CA_SETUP = Check(ROUTE_CERTIFICATES.name, why_no_problem="it is advice on the setup")
HOST_CA_LEFT_MS_WARN = 90 * 86_400_000
ROUTE_CA_LEFT_DAYS_WARN = 180


def authority_problems(cluster: objects.Cluster, context: HealthContext) -> Iterator[Problem]:
    host_ca_left_ms, route_ca_left_ms = (
        expires_ms - context.now_unix_ms if expires_ms else None for expires_ms in context.authorities
    )
    yield from from_finding(cluster, host_ca_expiry(host_ca_left_ms))
    yield from from_finding(cluster, route_ca_expiry(route_ca_left_ms))


def host_ca_expiry(left_ms: int | None) -> Finding | None:
    if left_ms is None or left_ms >= HOST_CA_LEFT_MS_WARN:
        return None
    return warning(
        HOST_CA,
        f"the cluster's own certificate expires in {left_ms / 86_400_000:.0f} days; nothing works after that",
        "replace it with `fairway cluster rotate-ca`",
    )


def route_ca_findings(ca: RouteCaReply, certificates: Sequence[Certificate], now_unix_ms: int) -> Iterator[Finding]:
    if ca.HasField("next"):
        yield note(
            _ROUTE_CA_SETUP,
            "a new CA for routes is prepared, and does not sign yet",
            "when clients trust what `fairway route ca` prints, run `fairway route rotate-ca --finish`",
        )
    if all(certificate.issuer != CLUSTER_ISSUER for certificate in certificates):
        return
    advice = _advice()
    if ca.current.is_cluster_ca:
        message = "routes with `tls: cluster` are signed by the CA of hosts and operators, which can sign for any site"
        yield warning(_ROUTE_CA_SETUP, message, advice)
    elif (expiry := route_ca_expiry(ca.current.expires_unix_ms - now_unix_ms)) is not None:
        yield expiry
    elif not ca.current.domains:
        yield note(_ROUTE_CA_SETUP, "clients that trust the CA for routes accept its certificates for any site", advice)


def route_ca_expiry(left_ms: int | None) -> Finding | None:
    if left_ms is None or (days := left_ms // 86_400_000) >= ROUTE_CA_LEFT_DAYS_WARN:
        return None
    return warning(ROUTE_CERTIFICATES, f"the CA for routes expires in {max(days, 0)} days", _advice())


def _advice() -> str:
    return f"run `fairway route rotate-ca --domain DOMAIN`; see {Page.CERTIFICATES}"
