"""Checks the signature of a JSON Web Token against a provider's keys. Pure; imported when first needed."""

from __future__ import annotations

import contextlib
import json
from collections.abc import Sequence
from typing import Any

from joserfc import jwk, jws
from joserfc.errors import JoseError

from daemon.node.errors import Kind, Refused

# `none` is never accepted. Neither is HMAC, since its key would be a secret that others know too.
ALGORITHMS = ("RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "ES512", "EdDSA", "Ed25519")
TOKEN_BYTES_MAX = 48 << 10
KEYS_MAX = 100
_MALFORMED = (JoseError, ValueError, TypeError, KeyError, AttributeError, RecursionError)


class _Registry(jws.JWSRegistry):
    max_header_length = 8 << 10  # some providers put their certificate chain there
    max_signature_length = 2 << 10


_REGISTRY = _Registry(algorithms=ALGORITHMS, strict_check_header=False)


def signing_keys(key_set: Any) -> list[jwk.Key]:
    """Returns the keys of a key set, except those that are malformed, of an unknown type or not for signatures (RFC
    7517, section 5).
    """
    entries = key_set.get("keys")
    keys = []
    if isinstance(entries, list):
        for entry in entries[:KEYS_MAX]:
            with contextlib.suppress(*_MALFORMED):
                if entry["kty"] in ("RSA", "EC", "OKP") and entry.get("use", "sig") == "sig":
                    keys.append(jwk.import_key(entry, entry["kty"]))
    return keys


def verified_claims(token: str, keys: Sequence[jwk.Key]) -> dict[str, Any] | None:
    """Returns the claims, or None if none of the keys signed the token. Raises Refused (DENIED) for a bad token."""
    if len(token) > TOKEN_BYTES_MAX:
        raise Refused(f"the token is larger than {TOKEN_BYTES_MAX >> 10} KiB", Kind.DENIED)
    try:
        signed_token = jws.extract_compact(token.encode(), registry=_REGISTRY)
        algorithm = signed_token.headers()["alg"]
        key_id = signed_token.headers().get("kid")
        claims = json.loads(signed_token.payload)
    except _MALFORMED:
        claims = None
    if not isinstance(claims, dict):
        raise Refused("the token is not a signed JSON Web Token", Kind.DENIED)
    if algorithm not in ALGORITHMS:
        raise Refused(
            f"the token's algorithm {str(algorithm)[:16]!r} is not accepted; the provider must sign with a private key",
            Kind.DENIED,
        )
    for key in keys:
        if key_id is None or key.kid in (None, key_id):
            with contextlib.suppress(*_MALFORMED):
                if jws.validate_compact(signed_token, key, registry=_REGISTRY):
                    return claims
    return None
