"""Verifies a cluster's succession of CAs.

Each CA is signed ("endorsed") by its predecessor, so a client that trusts one can verify the later ones. They do not
form an X.509 chain, because a CA's path length is 0.

The list of CAs comes from the stored Cluster, or from the JoinGreeting that a host sends to a machine that joins.
"""

from __future__ import annotations

import functools
import hashlib
from collections.abc import Collection, Iterable

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from proto.host_pb2 import JoinGreeting
from proto.nodes_pb2 import Cluster
from proto.rotation_pb2 import Authority

AUTHORITIES_MAX = 16  # beyond this many, a cluster drops the oldest CAs from its list
SIGNATURES_KEPT_MAX = 4096  # results are cached, since a daemon checks the issuer of every caller's certificate
_SIGNATURE = ec.ECDSA(hashes.SHA256())


def authorities_of(source: Cluster | JoinGreeting) -> list[Authority]:
    """Returns the CAs, oldest first.

    If the CA was never replaced, the list is unset and this returns the original CA.
    """
    return list(source.authorities) or [Authority(certificate_pem=source.ca_certificate_pem, trusted=True)]


def bundle_of(source: Cluster | JoinGreeting) -> bytes:
    """Returns the trusted CAs as PEM, oldest first: two during a rotation, otherwise one."""
    return b"".join(authority.certificate_pem for authority in authorities_of(source) if authority.trusted)


def ca_fingerprint(ca: x509.Certificate) -> bytes:
    """Returns the SHA-256 of the certificate's DER encoding, which tokens include to pin the CA."""
    return hashlib.sha256(ca.public_bytes(serialization.Encoding.DER)).digest()


def fingerprints(bundle_pem: bytes) -> list[bytes]:
    """Returns the fingerprint of each CA in a bundle. Raises ValueError."""
    return [ca_fingerprint(ca) for ca in x509.load_pem_x509_certificates(bundle_pem)]


def all_fingerprints(source: Cluster | JoinGreeting) -> list[bytes]:
    """Returns the fingerprints of all listed CAs, including those that are no longer trusted. Raises ValueError."""
    return fingerprints(b"".join(authority.certificate_pem for authority in authorities_of(source)))


def issuer_among(certificate: x509.Certificate, cas: Iterable[x509.Certificate]) -> x509.Certificate | None:
    """Returns the CA that signed the certificate, or None. Validity dates are not checked."""
    return next((ca for ca in cas if _has_signed(ca, certificate)), None)


@functools.lru_cache(SIGNATURES_KEPT_MAX)
def _has_signed(ca: x509.Certificate, certificate: x509.Certificate) -> bool:
    try:
        certificate.verify_directly_issued_by(ca)
    except (ValueError, TypeError, InvalidSignature, UnsupportedAlgorithm):
        return False
    return True


def endorse(key: ec.EllipticCurvePrivateKey, successor: x509.Certificate) -> bytes:
    return key.sign(_signed_bytes(successor), _SIGNATURE)


def verified_cas(source: Cluster | JoinGreeting, trusted_fingerprints: Collection[bytes]) -> list[x509.Certificate]:
    """Returns the trusted CAs that are in `trusted_fingerprints` or descend from one. Raises ValueError."""
    authorities = authorities_of(source)
    if len(authorities) > AUTHORITIES_MAX:
        raise ValueError(f"more than {AUTHORITIES_MAX} CAs are listed")
    verified: list[x509.Certificate] = []
    previous: x509.Certificate | None = None
    for authority in authorities:
        certificate = x509.load_pem_x509_certificate(authority.certificate_pem)
        is_verified = ca_fingerprint(certificate) in trusted_fingerprints or _endorses(
            previous, certificate, authority.endorsement
        )
        previous = certificate if is_verified else None
        if is_verified and authority.trusted:
            verified.append(certificate)
    return verified


def _endorses(ca: x509.Certificate | None, successor: x509.Certificate, endorsement: bytes) -> bool:
    if ca is None or not isinstance(key := ca.public_key(), ec.EllipticCurvePublicKey):
        return False
    try:
        key.verify(endorsement, _signed_bytes(successor), _SIGNATURE)
    except InvalidSignature:
        return False
    return True


def _signed_bytes(successor: x509.Certificate) -> bytes:
    return b"fairway/ca-successor\0" + ca_fingerprint(successor)
