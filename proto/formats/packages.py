"""How a package of Fairway is signed."""

from __future__ import annotations


def signed_text(sha256: str) -> bytes:
    """What the Ed25519 signature of the package with this digest (hexadecimal) is made of."""
    return f"fairway package sha256:{sha256}".encode()
