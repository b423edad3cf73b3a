"""Handles the EC P-256 keys of hosts, operators and the CA, certificate requests, and node ids."""

from __future__ import annotations

import hashlib

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec

from daemon.node.identity import base32
from daemon.node.ids import LENGTH
from proto.formats.keys import PrivateKey as PrivateKey
from proto.formats.keys import certificate_request_pem as certificate_request_pem
from proto.formats.keys import load_private_key as load_private_key
from proto.formats.keys import new_private_key as new_private_key
from proto.formats.keys import private_key_pem as private_key_pem

PublicKey = ec.EllipticCurvePublicKey

REQUEST_BYTES_MAX = 16 << 10


def require_p256(key: object) -> PublicKey:
    """Returns `key` if it is a P-256 public key. Raises ValueError otherwise."""
    if not isinstance(key, ec.EllipticCurvePublicKey) or not isinstance(key.curve, ec.SECP256R1):
        raise ValueError("the public key is not on the curve P-256")
    return key


def public_key_sha256(key: PublicKey) -> bytes:
    """Returns the SHA-256 of the DER SubjectPublicKeyInfo (RFC 5280, section 4.1.2.7)."""
    der = key.public_bytes(serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo)
    return hashlib.sha256(der).digest()


def node_id_of(key: PublicKey) -> str:
    """Returns the id of the node that holds `key`: the first 26 characters of its hash in base 32."""
    return base32.encode(public_key_sha256(key))[:LENGTH]


def requested_key(request_pem: bytes) -> PublicKey:
    """Returns the public key of a certificate request, after checking that the sender holds the private key.

    Raises ValueError for an invalid request, a bad signature, or a key that is not on P-256.
    """
    if len(request_pem) > REQUEST_BYTES_MAX:
        raise ValueError(f"the certificate request is larger than {REQUEST_BYTES_MAX} bytes")
    try:
        request = x509.load_pem_x509_csr(request_pem)
        key = require_p256(request.public_key())
        is_signature_valid = request.is_signature_valid
    except (UnsupportedAlgorithm, TypeError, x509.InvalidVersion) as error:
        raise ValueError(f"the certificate request cannot be used: {error}") from error
    if not is_signature_valid:
        raise ValueError("the certificate request is not signed by the key that it names")
    return key
