"""Derives a host's WireGuard key for the tunnel between sites from the private key of its certificate.

The WireGuard key lasts as long as that key, so that a host can reach the voters after any length of downtime.
"""

from __future__ import annotations

from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from daemon.node.identity.keys import PrivateKey
from net.overlay.wireguard_keys import KEY_BYTES, public_key


def private_site_key(key: PrivateKey) -> bytes:
    secret = key.private_numbers().private_value.to_bytes(KEY_BYTES)
    return HKDF(hashes.SHA256(), KEY_BYTES, None, b"fairway site tunnel").derive(secret)


def public_site_key(key: PrivateKey) -> bytes:
    return public_key(private_site_key(key))
