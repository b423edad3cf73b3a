"""Defines signers (`fairway signer`): the public keys with which `fairway upgrade` verifies packages.

A package must be signed by one of them. A `Field` maps a command-line option to a protobuf field and a value
type (spec/table.py).
"""

from __future__ import annotations

import base64
import re
from typing import Any

from spec.forms import Form
from spec.kinds import Text, text_of
from spec.table import Field

_KEY = re.compile(r"MCowBQYDK2VwAyEA[A-Za-z0-9+/]{43}=")  # a SubjectPublicKeyInfo of Ed25519 (RFC 8410, section 4)
_KEY_BYTES = 32


class _PublicKey(Text):
    def parse(self, value: Any) -> str:
        return re.sub(r"-----(BEGIN|END) PUBLIC KEY-----|\s", "", text_of(value))


def raw_key(public_key: str) -> bytes:
    return base64.b64decode(public_key)[-_KEY_BYTES:]


def _key_problem(text: str) -> str:
    """Returns why the key is invalid, or "". Never quotes it, since it may be a private key."""
    return "" if _KEY.fullmatch(text) else "is no public Ed25519 key; `openssl pkey -in KEY -pubout` prints one"


SIGNER = Form(
    Field("key", "public_key", _PublicKey(rule=_key_problem), "public Ed25519 key, as text in PEM"), needs=("key",)
)
