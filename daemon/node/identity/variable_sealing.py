"""Encrypts ("seals") and decrypts ("opens") the values of `environment`, wherever a protobuf message has them.

A sealed message keeps the names of its variables, and has their values in `sealed_environment`. Equal values of one app
give equal bytes under one key, so planners compare specs without opening them. A "holder" is a message that has an
`environment` field.
"""

from __future__ import annotations

import hashlib
import hmac
import json
from collections.abc import Sequence
from copy import deepcopy
from functools import cache, cached_property
from typing import Any, TypeVar

from google.protobuf.descriptor import Descriptor
from google.protobuf.message import Message

from daemon.node.identity.sealing import NONCE_BYTES, SealBroken, keys_in, seal, unseal
from proto.containers_pb2 import StringList
from proto.formats.fields import is_map
from spec.templates import LABELS

M = TypeVar("M", bound=Message)

CACHED_BYTES_MAX = 4 << 20  # the total size of the cached plaintext values
UNREADABLE = "(encrypted)"
_CONTEXT = "fairway/environment"
_FIELD = "sealed_environment"
# A value may be a template that reads the service's labels. When it is sealed, this placeholder takes its place, so
# that the leader still sees that the tasks need those labels.
_READS_LABELS = f"{{{{{LABELS}}}}}"


class VariableCipher:
    """Seals and opens under `key`, which may be several keys (sealing.py). Without a key it changes nothing."""

    def __init__(self, key: bytes = b"") -> None:
        self._key = key
        self._plaintext_cache: dict[tuple[bytes, str], Sequence[str]] = {}
        self._cached_bytes = 0

    @property
    def has_several_keys(self) -> bool:
        return len({*keys_in(self._key)}) > 1

    def seal(self, message: Message, owner: str) -> None:
        """Seals in place all values that are in the clear.

        `owner`, such as an app, goes into the nonce, so equal values of different owners give different bytes.
        """
        if self._key:
            for holder in holders_in(message):
                if holder.environment and not holder.sealed_environment:
                    variables = holder.environment
                    names = sorted(variables)
                    plaintext = StringList(values=[variables[name] for name in names]).SerializeToString()
                    holder.sealed_environment = seal(
                        self._key, plaintext, _context_of(names), self._nonce(owner, names, plaintext)
                    )
                    variables.update({name: _READS_LABELS if LABELS in variables[name] else "" for name in names})

    def open(self, message: Message) -> None:
        """Decrypts the values in place. Those that no key can decrypt stay sealed."""
        for holder in holders_in(message):
            names = sorted(holder.environment) if holder.sealed_environment else []
            if names and (values := self._values(holder.sealed_environment, _context_of(names))) is not None:
                holder.environment.update(zip(names, values, strict=True))
                holder.sealed_environment = b""

    def opened(self, message: M) -> M:
        """Returns an opened copy, or the message itself if nothing in it is sealed."""
        if is_sealed(message):
            self.open(message := deepcopy(message))
        return message

    def resealed(self, message: M, owner: str) -> M:
        """Returns a copy that is sealed under the first key."""
        self.open(message := deepcopy(message))
        self.seal(message, owner)
        return message

    @cached_property
    def _nonce_key(self) -> bytes:
        return hmac.digest(keys_in(self._key)[0], f"{_CONTEXT}/nonce".encode(), "sha256")

    def _nonce(self, owner: str, names: Sequence[str], plaintext: bytes) -> bytes:
        """Derives the nonce from the content, as SIV does (RFC 5297): only equal contents share one."""
        heading = StringList(values=[owner, *names]).SerializeToString()
        return hmac.digest(self._nonce_key, b"%d:%b%b" % (len(heading), heading, plaintext), "sha256")[:NONCE_BYTES]

    def _values(self, sealed: bytes, context: str) -> Sequence[str] | None:
        if (sealed, context) not in self._plaintext_cache:
            try:
                values = tuple(StringList.FromString(unseal(self._key, sealed, context)).values)
            except SealBroken:
                return None
            if self._cached_bytes > CACHED_BYTES_MAX:
                self._plaintext_cache = {}
                self._cached_bytes = 0
            self._plaintext_cache[sealed, context] = values
            self._cached_bytes += len(sealed)
        return self._plaintext_cache[sealed, context]


NO_CIPHER = VariableCipher()


def _context_of(names: Sequence[str]) -> str:
    """Binds the values to their names, so that none is opened under another name."""
    return f"{_CONTEXT}/{hashlib.sha256(json.dumps(names).encode()).hexdigest()}"


def is_sealed(message: Message) -> bool:
    return any(holder.sealed_environment for holder in holders_in(message))


def mark_unreadable(message: Message) -> None:
    """Replaces the values that are still sealed with a placeholder, in place."""
    for holder in holders_in(message):
        if holder.sealed_environment:
            holder.environment.update(dict.fromkeys(holder.environment, UNREADABLE))
            holder.sealed_environment = b""


def holders_in(message: Any) -> list[Any]:
    """Returns the message and those of its nested messages that can have variables."""
    is_holder, fields = _paths_to_variables(message.DESCRIPTOR)
    holders = [message] if is_holder else []
    for name, is_repeated, is_map_field in fields:
        if not is_repeated:
            if message.HasField(name):
                holders += holders_in(getattr(message, name))
        elif children := getattr(message, name):
            ordered_children = [children[key] for key in sorted(children)] if is_map_field else children
            for child in ordered_children:
                holders += holders_in(child)
    return holders


@cache
def _paths_to_variables(descriptor: Descriptor) -> tuple[bool, tuple[tuple[str, bool, bool], ...]]:
    """Returns whether such a message has variables, and its fields that lead to one: name, is repeated, is a map."""
    relevant_fields = (
        field for field in descriptor.fields if field.message_type and _leads_to_holder(field.message_type, set())
    )
    return _FIELD in descriptor.fields_by_name, tuple(
        (field.name, field.is_repeated, is_map(field)) for field in relevant_fields
    )


def _leads_to_holder(descriptor: Descriptor, visited_types: set[Descriptor]) -> bool:
    visited_types.add(descriptor)
    child_types = (field.message_type for field in descriptor.fields if field.message_type is not None)
    return _FIELD in descriptor.fields_by_name or any(
        _leads_to_holder(child_type, visited_types) for child_type in child_types if child_type not in visited_types
    )
