"""Seals (encrypts) the secrets in the store under the cluster key, which only voters hold.

While the cluster key is being replaced, it consists of two concatenated keys. The first is used to encrypt, and either
can decrypt ("open").
"""

from __future__ import annotations

import contextlib
import secrets

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

KEY_BYTES = 32
CONTEXT_CA_KEY = "fairway/ca-private-key"

_FORMAT = b"\x01"
NONCE_BYTES = 12  # NIST SP 800-38D, section 8.2: 96 bits
_TAG_BYTES = 16


class SealBroken(ValueError):
    """Sealed data cannot be opened: the key or the context is wrong, or the bytes were changed."""


def new_key() -> bytes:
    """Returns a new cluster key of 32 random bytes."""
    return secrets.token_bytes(KEY_BYTES)


def derived_key(host_key: bytes, purpose: str) -> bytes:
    """Derives a key for one purpose from a host's private key, by HKDF-SHA-256 (RFC 5869)."""
    return HKDF(SHA256(), KEY_BYTES, salt=None, info=purpose.encode()).derive(host_key)


def keys_in(cluster_key: bytes) -> list[bytes]:
    return [cluster_key[start : start + KEY_BYTES] for start in range(0, len(cluster_key), KEY_BYTES)]


def seal(key: bytes, plaintext: bytes, context: str, nonce: bytes = b"") -> bytes:
    """Encrypts with AES-256-GCM. Returns format byte 1, a 12-byte nonce, and the ciphertext with its 16-byte tag.

    `context` names what is sealed and is required to open it, so that sealed fields cannot be swapped. The nonce is
    random, which is safe because a key is used far fewer than 2^32 times. A nonce that the caller supplies must differ
    for each plaintext.
    """
    nonce = nonce or secrets.token_bytes(NONCE_BYTES)
    return _FORMAT + nonce + AESGCM(key[:KEY_BYTES]).encrypt(nonce, plaintext, context.encode())


def unseal(key: bytes, sealed: bytes, context: str) -> bytes:
    """Returns the plaintext. Raises SealBroken."""
    if len(sealed) < 1 + NONCE_BYTES + _TAG_BYTES or sealed[:1] != _FORMAT:
        raise SealBroken(f"cannot open {context}: these are not sealed bytes of a known format")
    nonce = sealed[1 : 1 + NONCE_BYTES]
    ciphertext = sealed[1 + NONCE_BYTES :]
    for candidate_key in keys_in(key):
        with contextlib.suppress(InvalidTag):
            return AESGCM(candidate_key).decrypt(nonce, ciphertext, context.encode())
    raise SealBroken(f"cannot open {context}: this host's cluster key is not the one it was sealed with")
