"""Which certificates the routes need, and when each is ordered. Pure."""

from __future__ import annotations

from collections.abc import Callable

from cryptography import x509

from daemon.identity.certificates import validity_unix_ms
from daemon.state.routes import routed_services
from daemon.state.tenants import tenant_of
from proto import objects_pb2 as objects
from proto.http_pb2 import Certificate, Fault, Issuer
from raft.store import Store
from raft.transaction import TransactionBuilder
from spec.app import DEFAULT_TENANT
from spec.http.faults import ends_unix_ms
from spec.http.issuers import LETS_ENCRYPT_DIRECTORY
from spec.http.routes import CLUSTER_ISSUER, LETS_ENCRYPT

RETRY_MS_MIN, RETRY_MS_MAX = 60_000, 3_600_000  # tripling: Let's Encrypt allows five failures an hour
PROBLEM_CHARACTERS_MAX = 500
CHANGES_MAX = 100  # in one transaction


def wanted_certificates(store: Store) -> dict[str, tuple[str, str]]:
    """Host name -> issuer and tenant."""
    return {
        host: (route.tls.issuer, tenant_of(service))
        for service in routed_services(store)
        if not service.removing
        for route in service.spec.http.routes
        if route.tls.issuer
        for host in route.hosts
    }


def plan_certificates(store: Store, now_unix_ms: int, new_id: Callable[[], str]) -> TransactionBuilder:
    """One from ACME that no route needs is kept, without issuer, until it expires: servers limit repeated orders."""
    builder, wanted = TransactionBuilder(), wanted_certificates(store)

    def meta(name: str, tenant: str = DEFAULT_TENANT) -> objects.Meta:
        return objects.Meta(id=new_id(), name=name, tenant=tenant, format=1)

    issuers = {issuer for issuer, _ in wanted.values()}
    if LETS_ENCRYPT in issuers and store.table(Issuer).unique("name", LETS_ENCRYPT) is None:
        builder.create(Issuer(meta=meta(LETS_ENCRYPT), directory=LETS_ENCRYPT_DIRECTORY))
    known = {each.meta.name: each for each in store.table(Certificate)}
    for host in sorted(wanted.keys() | known.keys()):
        (issuer, tenant), before = wanted.get(host, ("", "")), known.get(host)
        if len(builder) >= CHANGES_MAX:
            break
        if before is None:
            builder.create(Certificate(meta=meta(host, tenant), issuer=issuer))
        elif not issuer and (before.issued_by == CLUSTER_ISSUER or before.not_after_unix_ms < now_unix_ms):
            builder.delete(before)
        elif issuer != before.issuer or tenant not in ("", before.meta.tenant):
            after = Certificate()
            after.CopyFrom(before)
            after.issuer, after.meta.tenant = issuer, tenant or before.meta.tenant
            if issuer != before.issuer:
                _start_over(after)
            builder.update(after)
    return builder


def plan_ended_faults(store: Store, now_unix_ms: int) -> TransactionBuilder:
    builder = TransactionBuilder()
    for fault in store.table(Fault):
        if ends_unix_ms(fault) <= now_unix_ms:
            builder.delete(fault)
    return builder


def origin(certificate: Certificate, issuer: Issuer | None) -> str:
    """For `issued_by`."""
    return issuer.directory if issuer is not None else certificate.issuer


def is_due(
    certificate: Certificate, issuer: Issuer | None, now_unix_ms: int, key_epoch: int = 0, route_ca_id: str = ""
) -> bool:
    """`key_epoch`: the cluster's `route_key_epoch`. `route_ca_id`: of the CA that signs for `tls: cluster` now."""
    if now_unix_ms >= certificate.renew_unix_ms:
        return True
    if certificate.failures:  # an issuer that was created again may have been corrected
        return issuer is not None and issuer.meta.created_unix_ms > certificate.meta.updated_unix_ms
    if certificate.key_epoch < key_epoch or (
        certificate.issuer == CLUSTER_ISSUER and certificate.route_ca_id != route_ca_id
    ):
        return True
    return certificate.issued_by != origin(certificate, issuer) and (
        issuer is not None or certificate.issuer == CLUSTER_ISSUER
    )


def moment_of(certificate: Certificate, share: float) -> int:
    """When this share of its lifetime is over."""
    return certificate.not_before_unix_ms + int(
        share * (certificate.not_after_unix_ms - certificate.not_before_unix_ms)
    )


def note_issued(certificate: Certificate, chain_pem: bytes, issued_by: str, now_unix_ms: int) -> None:
    certificate.chain_pem, certificate.issued_by = chain_pem.decode(), issued_by
    validity = validity_unix_ms(x509.load_pem_x509_certificate(chain_pem))
    certificate.not_before_unix_ms, certificate.not_after_unix_ms = validity
    _start_over(certificate)
    certificate.renew_unix_ms = max(certificate.renew_unix_ms, now_unix_ms + RETRY_MS_MIN)  # whatever the clocks say


def note_failure(certificate: Certificate, problem: str, now_unix_ms: int) -> None:
    certificate.renew_unix_ms = now_unix_ms + min(RETRY_MS_MIN * 3 ** min(certificate.failures, 8), RETRY_MS_MAX)
    certificate.failures += 1
    certificate.problem, certificate.key_authorization = problem[:PROBLEM_CHARACTERS_MAX], ""


def note_advice(certificate: Certificate, renew_unix_ms: int | None, problem: str, now_unix_ms: int) -> None:
    """From half of the lifetime on, a server that cannot be asked is a problem, though no renewal has failed yet."""
    if renew_unix_ms is not None:
        certificate.renew_unix_ms = min(renew_unix_ms, moment_of(certificate, 0.9))
    certificate.problem = problem[:PROBLEM_CHARACTERS_MAX] if now_unix_ms >= moment_of(certificate, 0.5) else ""


def _start_over(certificate: Certificate) -> None:
    certificate.renew_unix_ms, certificate.failures = moment_of(certificate, 2 / 3), 0
    certificate.problem = certificate.key_authorization = ""
