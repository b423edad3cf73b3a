"""Creates private keys (EC P-256) and certificate requests, for daemons and clients."""

from __future__ import annotations

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID

PrivateKey = ec.EllipticCurvePrivateKey


def new_private_key() -> PrivateKey:
    """Generates a P-256 key."""
    return ec.generate_private_key(ec.SECP256R1())


def private_key_pem(key: PrivateKey) -> bytes:
    """Encodes the key as unencrypted PKCS #8. Only the file's mode protects it."""
    return key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )


def load_private_key(pem: bytes) -> PrivateKey:
    """Parses a key. Raises ValueError unless `pem` is an unencrypted P-256 key."""
    try:
        key = serialization.load_pem_private_key(pem, None)
    except (TypeError, UnsupportedAlgorithm) as error:
        raise ValueError(f"no private key that can be used: {error}") from error
    if not isinstance(key, ec.EllipticCurvePrivateKey) or not isinstance(key.curve, ec.SECP256R1):
        raise ValueError("the private key is not on the curve P-256")
    return key


def certificate_request_pem(key: PrivateKey) -> bytes:
    """Returns a certificate request (RFC 2986) signed by `key`. The CA reads only the public key from it."""
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "fairway")])
    request = x509.CertificateSigningRequestBuilder().subject_name(name).sign(key, hashes.SHA256())
    return request.public_bytes(serialization.Encoding.PEM)
