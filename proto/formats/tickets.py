"""Encodes tickets as text: `fairway-KIND-`, then a Ticket message and its CRC-32 in base 32. Pure.

A ticket is a string that a user pastes to get access to a cluster: an API token, an invitation, a login link, or a
token for pairing regions.
"""

from __future__ import annotations

import base64
import hashlib
import hmac
import re
import zlib

from google.protobuf.message import DecodeError

from proto.accounts_api_pb2 import Ticket

TOKEN = "token"  # noqa: S105 - a kind of ticket
INVITATION = "invitation"
LOGIN = "login"
REGION = "region"
SECRET_BYTES = 32
ADDRESSES_MAX = 9
TEXT_CHARACTERS_MAX = 8192

_CHECKSUM_BYTES = 4
KIND_ADVICE = {
    TOKEN: "this is a token; set FAIRWAY_TOKEN to use it",
    INVITATION: "this is an invitation; pass it to `fairway auth accept`",
    LOGIN: "this is a login link; pass it to `fairway auth login`, or set FAIRWAY_LOGIN in a pipeline",
    REGION: "this is a token for pairing regions; pass it to `fairway region join`",
    **dict.fromkeys(("voter", "worker"), "this is a join token for hosts; pass it to `fairway join`"),
}


def encode(kind: str, ticket: Ticket) -> str:
    data = ticket.SerializeToString()
    body = base64.b32encode(data + _checksum(data)).decode().rstrip("=").lower()
    return f"fairway-{kind}-{body}"


def decode(kind: str, text: str) -> Ticket:
    """Parses a ticket of the given kind. Raises ValueError, whose message never repeats the text."""
    actual_kind, body = _split(text)
    noun = "token" if kind == REGION else kind
    if actual_kind != kind:
        raise ValueError(
            KIND_ADVICE.get(actual_kind, f"this is not a valid {noun}: it must begin with 'fairway-{kind}-'")
        )
    try:
        raw = base64.b32decode(body + "=" * (-len(body) % 8), casefold=True)
        data = raw[:-_CHECKSUM_BYTES]
        if data and raw[-_CHECKSUM_BYTES:] == _checksum(data):
            return Ticket.FromString(data)
    except (ValueError, DecodeError):
        pass
    raise ValueError(f"the {noun} is incomplete or mistyped; copy all of it again")


def kind_of(text: str) -> str:
    """Returns the word after "fairway-", or "" if there is none."""
    return _split(text)[0]


def digest(secret: bytes) -> bytes:
    """Returns the hash of a secret. The cluster stores only this."""
    return hashlib.sha256(secret).digest()


def mask(value: bytes, secret_sha256: bytes, certificate_request_pem: bytes) -> bytes:
    """Masks or unmasks a secret, like the ClientProof of SCRAM (RFC 5802, section 3).

    Clients redeem tickets at a voter's join port, which any host of the cluster can impersonate. A worker that does so
    learns nothing from the masked value, and can use it only to get a certificate for the client's own key.
    """
    pad = hmac.digest(secret_sha256, certificate_request_pem, hashlib.sha256)
    return bytes(value_byte ^ pad_byte for value_byte, pad_byte in zip(value, pad, strict=False))


def _split(text: str) -> tuple[str, str]:
    """Finds a ticket's kind and body in pasted text.

    Mail and chat programs wrap and quote long lines, and people also copy the prompt, the command or a variable's name.
    """
    compact_text = re.sub(r"[\s>\ufeff\u200b]", "", text[:TEXT_CHARACTERS_MAX])
    match = re.search(r"fairway-([a-z]+)-([0-9A-Za-z]*)", compact_text)
    return (match[1], match[2]) if match else ("", "")


def _checksum(data: bytes) -> bytes:
    return zlib.crc32(data).to_bytes(_CHECKSUM_BYTES)
