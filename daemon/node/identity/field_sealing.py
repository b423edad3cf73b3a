"""Encrypts ("seals") and decrypts the secret fields of stored objects (raft/schema.py).

It uses the cluster key, which only voters hold.
"""

from __future__ import annotations

from typing import Any

from google.protobuf.message import Message

from daemon.node.errors import Kind, Refused
from daemon.node.identity.file_sealing import required_key
from daemon.node.identity.identity import Identity
from daemon.node.identity.sealing import SealBroken, seal, unseal
from raft.schema import kind_of_message, meta_of


def seal_fields(identity: Identity, stored: Message) -> None:
    """Seals the plaintext secret fields in place. Raises Refused on a host without the cluster key."""
    for name in kind_of_message(type(stored)).secret:
        if plaintext := getattr(stored, name):
            context = field_context(identity.cluster_id, stored, name)
            setattr(stored, name, seal(required_key(identity.cluster_key), plaintext, context))


def unseal_field(identity: Identity, stored: Any, name: str) -> bytes:
    """Returns the plaintext of a sealed field, which may be empty. Raises Refused if this host cannot decrypt it."""
    ciphertext = getattr(stored, name)
    context = field_context(identity.cluster_id, stored, name)
    try:
        return unseal(required_key(identity.cluster_key), ciphertext, context) if ciphertext else b""
    except SealBroken as error:
        raise Refused(f"{name} of {stored.meta.name} cannot be opened: {error}", Kind.NOT_POSSIBLE) from error


def field_context(cluster_id: str, stored: Message, name: str) -> str:
    """Returns associated data that are unique to the field, so that sealed values cannot be swapped."""
    return f"fairway/{kind_of_message(type(stored)).table}/{cluster_id}/{meta_of(stored).id}/{name}"
