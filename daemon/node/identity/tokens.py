"""Creates, parses and checks join tokens: `fairway-ROLE-ID-SECRET-CA`, with all but the role in base 32.

The store keeps only the secret's hash. The CA's fingerprint lets a host verify the cluster before it trusts
anything. The role in the text is only informative: the stored JoinToken decides it.
"""

from __future__ import annotations

import hashlib
import hmac
import re
import secrets
from dataclasses import dataclass, field

from daemon.node.errors import Refused
from daemon.node.identity import base32
from daemon.node.ids import ALPHABET, LENGTH
from proto import objects_pb2 as objects
from proto.formats import tickets
from proto.rules.join_tokens import is_used_up

SECRET_BYTES = 20
VALID_MS_DEFAULT = 24 * 3_600_000
FIRST_VOTERS_VALID_MS = 3_600_000  # for the token from `fairway init`; short, since voters hold the cluster's keys
USED_BY_HOSTS_MAX = 1_000
TEXT_CHARACTERS_MAX = 256

_ROLES_BY_NAME: dict[str, objects.NodeRole.ValueType] = {
    "voter": objects.NODE_ROLE_VOTER,
    "worker": objects.NODE_ROLE_WORKER,
}
_FINGERPRINT_BYTES = 32


@dataclass(frozen=True)
class ParsedToken:
    """Holds the fields of a token. Its repr hides the secret, to keep it out of logs."""

    role: objects.NodeRole.ValueType
    token_id: str
    secret: bytes = field(repr=False)
    ca_sha256: bytes


def create(
    token_id: str, name: str, role: objects.NodeRole.ValueType, expires_unix_ms: int, ca_sha256: bytes
) -> tuple[objects.JoinToken, str]:
    """Returns the object to store and the text to show once. `name` may be empty. Raises Refused for a bad role."""
    names = [role_name for role_name, value in _ROLES_BY_NAME.items() if value == role]
    if not names:
        raise Refused("a join token needs a role: voter or worker")
    secret = secrets.token_bytes(SECRET_BYTES)
    token = objects.JoinToken(
        meta=objects.Meta(id=token_id, name=name or f"{names[0]}-{token_id[:6]}", tenant="default", format=1),
        secret_sha256=hashlib.sha256(secret).digest(),
        role=role,
        expires_unix_ms=expires_unix_ms,
    )
    text = "-".join(("fairway", names[0], token_id, base32.encode(secret), base32.encode(ca_sha256)))
    return token, text


def parse(text: str) -> ParsedToken:
    """Parses a token. Raises Refused if it is invalid or truncated, without quoting it."""
    parts = text.strip().lower().split("-") if len(text) <= TEXT_CHARACTERS_MAX else []
    if not parts or parts[0] != "fairway":
        raise Refused("this is not a join token: one begins with 'fairway-'; `fairway host token create` makes one")
    if (kind := tickets.kind_of(text)) not in _ROLES_BY_NAME and kind in tickets.KIND_ADVICE:
        raise Refused(f"hosts need a token from `fairway host token create`; {tickets.KIND_ADVICE[kind]}")
    if len(parts) != 5 or parts[1] not in _ROLES_BY_NAME:
        raise Refused("the join token is not complete: it reads fairway-(voter|worker)-ID-SECRET-CA; copy all of it")
    _, role, token_id, secret_text, fingerprint_text = parts
    try:
        secret = base32.decode(secret_text)
        ca_sha256 = base32.decode(fingerprint_text)
    except ValueError as error:
        raise Refused(f"the join token has a typing mistake in it ({error}); copy it again") from None
    is_complete = len(secret) == SECRET_BYTES and len(ca_sha256) == _FINGERPRINT_BYTES
    if not is_complete or re.fullmatch(f"[{ALPHABET}]{{{LENGTH}}}", token_id) is None:
        raise Refused("the join token was cut short or has a typing mistake in it; copy all of it")
    return ParsedToken(_ROLES_BY_NAME[role], token_id, secret, ca_sha256)


def is_usable(token: objects.JoinToken, now_unix_ms: int) -> bool:
    """Returns whether another host can still join with the token."""
    return not (token.revoked or is_used_up(token)) and now_unix_ms < token.expires_unix_ms


def check(token: objects.JoinToken | None, secret: bytes, now_unix_ms: int, node_id: str = "") -> str | None:
    """Returns an error message unless `secret` admits the host `node_id` now.

    Only a caller with the secret learns that a token has expired or was revoked. The hashes are compared in constant
    time, even for an unknown token.
    """
    stored_sha256 = token.secret_sha256 if token is not None else bytes(32)
    matches = hmac.compare_digest(hashlib.sha256(secret).digest(), stored_sha256)
    if token is None or not matches:
        return (
            "the join token is not known to this cluster: it was removed or mistyped; "
            "make another with `fairway host token create`"
        )
    if token.revoked:
        return "the join token was revoked; make another with `fairway host token create`"
    if now_unix_ms >= token.expires_unix_ms:
        return "the join token has expired; make another with `fairway host token create`"
    if is_used_up(token) and node_id not in token.used_by:
        hosts = f"{token.uses_max} hosts have" if token.uses_max > 1 else "a host has"
        advice = "make another with `fairway host token create`, and --uses for several hosts"
        return f"the join token is used up: {hosts} joined with it; {advice}"
    return None
