"""Creates the certificates that the cluster itself issues to proxies.

None of them identifies its holder as a node or an operator.
"""

from __future__ import annotations

import datetime
import hashlib

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.x509.oid import ExtendedKeyUsageOID

from daemon.node.identity.certificates import CertificateAuthority, certificate_pem
from daemon.node.identity.keys import new_private_key, private_key_pem
from proto.process import clock

IDENTITY_LIFETIME_DAYS = 7  # the lifetime of a mesh certificate, and so how long the mesh works if all daemons are down
SERVER_LIFETIME_DAYS = 90
_ACME_IDENTIFIER = x509.ObjectIdentifier("1.3.6.1.5.5.7.1.31")


def workload_identity(authority: CertificateAuthority, spiffe_id: str, now_unix_ms: int) -> bytes:
    """Returns a mesh certificate for the SPIFFE ID, followed by its key, in PEM."""
    key = new_private_key()
    names = (x509.UniformResourceIdentifier(spiffe_id),)
    usages = (ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH)
    leaf = authority.sign_leaf("Fairway workload", key.public_key(), names, usages, now_unix_ms, IDENTITY_LIFETIME_DAYS)
    return leaf + private_key_pem(key)


def server_certificate(authority: CertificateAuthority, host: str, now_unix_ms: int) -> tuple[bytes, bytes]:
    """Returns a server certificate for the host name, and its key, in PEM."""
    key = new_private_key()
    names = (x509.DNSName(host),)
    usages = (ExtendedKeyUsageOID.SERVER_AUTH,)
    leaf = authority.sign_leaf("Fairway ingress", key.public_key(), names, usages, now_unix_ms, SERVER_LIFETIME_DAYS)
    return leaf, private_key_pem(key)


def challenge_certificate(host: str, key_authorization: str) -> bytes:
    """Returns the certificate and key that answer a TLS-ALPN-01 challenge (RFC 8737, section 3)."""
    key = new_private_key()
    name = x509.Name.from_rfc4514_string("CN=ACME challenge")
    now = datetime.datetime.fromtimestamp(clock.unix_s(), datetime.UTC)
    day = datetime.timedelta(days=1)
    proof = b"\x04\x20" + hashlib.sha256(key_authorization.encode()).digest()  # an OCTET STRING in DER
    certificate = (
        x509.CertificateBuilder(name, name, key.public_key(), x509.random_serial_number())
        .not_valid_before(now - day)
        .not_valid_after(now + day)
        .add_extension(x509.SubjectAlternativeName([x509.DNSName(host)]), critical=False)
        .add_extension(x509.UnrecognizedExtension(_ACME_IDENTIFIER, proof), critical=True)
        .sign(key, hashes.SHA256())
    )
    return certificate_pem(certificate) + private_key_pem(key)
