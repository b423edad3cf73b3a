"""Random identifiers of objects and requests."""

from __future__ import annotations

import hashlib
import secrets

ALPHABET = "0123456789abcdefghjkmnpqrstvwxyz"  # Crockford's base 32: no i, l, o, u
LENGTH = 26  # 130 bits


def new_id() -> str:
    """A fresh id of 26 characters; unguessable, and unique without asking anybody."""
    return "".join(ALPHABET[byte & 31] for byte in secrets.token_bytes(LENGTH))


def id_of(request_id: str) -> str:
    """The id of what a request makes: the same when it is repeated."""
    digest = hashlib.sha256(request_id.encode()).digest()
    return "".join(ALPHABET[byte & 31] for byte in digest[:LENGTH])


def is_id(text: str) -> bool:
    """Whether `new_id` may have made it."""
    return len(text) == LENGTH and set(text) <= set(ALPHABET)
