"""Encrypts one request and its reply between a client and the holder of a known key: X25519, HKDF, AES-GCM.

An "envelope" is one encrypted message. A new client exchanges its token for a certificate at a voter's "join port",
where it accepts the TLS certificate of any host in the cluster. So a worker could impersonate that port. The encryption
keeps the worker from reading the token, using it to get a certificate for another key, or forging a reply.
"""

from __future__ import annotations

import secrets
from typing import TypeVar

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey, X25519PublicKey
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.kdf.hkdf import HKDF
from google.protobuf.message import DecodeError, Message

M = TypeVar("M", bound=Message)
_NONCE_BYTES = 12


def public_key_of(secret: bytes) -> bytes:
    return _private_key(secret).public_key().public_bytes_raw()


class Envelopes:
    """Seals and opens messages on either side. All methods raise ValueError for an invalid key or envelope."""

    def __init__(self, own_secret: bytes, other_public_key: bytes, certificate_request_pem: bytes) -> None:
        shared_secret = _private_key(own_secret).exchange(X25519PublicKey.from_public_bytes(other_public_key))
        public_keys = b"".join(sorted((public_key_of(own_secret), other_public_key)))
        self._cipher = AESGCM(_derived(shared_secret, b"fairway/envelope/" + public_keys + certificate_request_pem))

    def seal(self, message: Message) -> bytes:
        nonce = secrets.token_bytes(_NONCE_BYTES)
        return nonce + self._cipher.encrypt(nonce, message.SerializeToString(), message.DESCRIPTOR.full_name.encode())

    def open(self, kind: type[M], envelope: bytes) -> M:
        nonce = envelope[:_NONCE_BYTES]
        ciphertext = envelope[_NONCE_BYTES:]
        try:
            return kind.FromString(self._cipher.decrypt(nonce, ciphertext, kind.DESCRIPTOR.full_name.encode()))
        except (InvalidTag, DecodeError) as error:
            raise ValueError("the envelope does not open") from error


def _private_key(secret: bytes) -> X25519PrivateKey:
    return X25519PrivateKey.from_private_bytes(_derived(secret, b"fairway/envelope-key"))


def _derived(secret: bytes, purpose: bytes) -> bytes:
    return HKDF(hashes.SHA256(), 32, None, purpose).derive(secret)
