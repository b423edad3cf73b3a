"""Selects the keys of a JSON Web Key Set with which the proxy can verify JWTs. Pure; imported when first needed."""

from __future__ import annotations

import json

from joserfc.jwk import RSAKey

from daemon.access.oidc.signatures import KEYS_MAX, signing_keys
from spec.http.auth import KEY_SET_BYTES_MAX

RSA_BITS_MIN = 2048
RSA_BITS_MAX = 8192
_ALGORITHMS = {  # by curve
    None: ("RS256", "RS384", "RS512", "PS256", "PS384", "PS512"),
    "P-256": ("ES256",),
    "P-384": ("ES384",),
    "P-521": ("ES512",),
    "Ed25519": ("EdDSA",),
}
_PUBLIC_FIELDS = {"RSA": ("n", "e"), "EC": ("crv", "x", "y"), "OKP": ("crv", "x")}
_BASE64URL = str.maketrans("+/", "-_", "=")


def usable_keys(text: str) -> str:
    """Returns the usable keys as a sorted key set, or "" if there are none.

    Shared secrets (`oct`) are left out, since anybody can read them from the server. Raises ValueError, which never
    quotes the input.
    """
    try:
        document = json.loads(text.removeprefix("\ufeff"))
    except (ValueError, RecursionError):
        document = None
    if isinstance(document, dict) and "jwks_uri" in document:
        raise ValueError("it is the provider's discovery document; use the jwks_uri in it")
    if not isinstance(document, dict) or not isinstance(document.get("keys"), list):
        raise ValueError('it is not a JSON Web Key Set: {"keys": [...]}')
    encoded_keys = set()
    for signing_key in signing_keys({"keys": [_in_base64url(entry) for entry in document["keys"][:KEYS_MAX]]}):
        fields = signing_key.as_dict(private=False)
        key = {
            name: fields[name]
            for name in ("kty", "kid", "alg", *_PUBLIC_FIELDS[signing_key.key_type])
            if name in fields
        }
        allowed_algorithms = _ALGORITHMS.get(str(key["crv"]) if "crv" in key else None, ())
        if isinstance(signing_key, RSAKey):
            numbers = signing_key.public_key.public_numbers()
            if numbers.e not in (3, 65_537) or not RSA_BITS_MIN <= numbers.n.bit_length() <= RSA_BITS_MAX:
                continue
        if allowed_algorithms and key.get("alg", allowed_algorithms[0]) in allowed_algorithms:
            encoded_keys.add(json.dumps(key, separators=(",", ":")))
    if len(keys := f'{{"keys":[{",".join(sorted(encoded_keys))}]}}') > KEY_SET_BYTES_MAX:
        raise ValueError(f"its keys take more than {KEY_SET_BYTES_MAX >> 10} KiB")
    return keys if encoded_keys else ""


def _in_base64url(key: object) -> object:
    """Converts a key's numbers to Base64url, since some servers write them in plain Base64."""
    if not isinstance(key, dict):
        return key
    return key | {name: key[name].translate(_BASE64URL) for name in "nexy" if isinstance(key.get(name), str)}
