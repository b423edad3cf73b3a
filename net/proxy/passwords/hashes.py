"""Compares a password with a hash. That may take seconds."""

from __future__ import annotations

import hmac
import string

import bcrypt
from passlib.registry import get_crypt_handler

from spec.http.htpasswd import SCHEMES, scheme_of

BCRYPT_BYTES_MAX = 72  # htpasswd ignores the rest too
_BCRYPT_DIGITS = f"./{string.ascii_uppercase}{string.ascii_lowercase}{string.digits}"
_SALT_END = 29
_HANDLERS = {name: get_crypt_handler(name) for name in SCHEMES if name != "bcrypt"}


def load_all() -> None:
    """Preloads the modules that passlib would import on first use."""
    for handler in _HANDLERS.values():
        (handler.using(rounds=1000) if "rounds" in handler.setting_kwds else handler).hash(b"\xff")


def matches(password: bytes, hashed: str) -> bool:
    if b"\0" in password:  # crypt(3) would stop there
        return False
    if (scheme := scheme_of(hashed)) != "bcrypt":
        return bool(_HANDLERS[scheme].verify(password, hashed))
    # Some programs set the unused bits at the end of the salt, which the library refuses.
    salt = hashed[: _SALT_END - 1] + _BCRYPT_DIGITS[_BCRYPT_DIGITS.index(hashed[_SALT_END - 1]) & 0b110000]
    computed = bcrypt.hashpw(password[:BCRYPT_BYTES_MAX], salt.encode())
    return hmac.compare_digest(computed[_SALT_END:], hashed[_SALT_END:].encode())
