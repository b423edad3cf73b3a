"""Generates random identifiers for objects and requests."""

from __future__ import annotations

import hashlib
import secrets

ALPHABET = "0123456789abcdefghjkmnpqrstvwxyz"  # Crockford's base 32: no i, l, o, u
LENGTH = 26  # 130 bits


def new_id() -> str:
    """Returns a new id of 26 characters, which is unguessable and unique without coordination."""
    return "".join(ALPHABET[byte & 31] for byte in secrets.token_bytes(LENGTH))


def id_of(request_id: str) -> str:
    """Derives the id of the object that a request creates, so that a retry gets the same id."""
    digest = hashlib.sha256(request_id.encode()).digest()
    return "".join(ALPHABET[byte & 31] for byte in digest[:LENGTH])


def is_id(text: str) -> bool:
    """Returns whether `text` has the format of `new_id`."""
    return len(text) == LENGTH and set(text) <= set(ALPHABET)
