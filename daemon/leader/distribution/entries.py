"""Serialises each item of the state that hosts are sent, once for all hosts. Pure.

An entry is a serialised `HostState` with one change. Serialised protobuf messages can be concatenated, so a message to
a host is a header followed by any of these entries. The state is divided into parts, each with a digest, so that a host
that reconnects is sent only the parts that differ.
"""

from __future__ import annotations

import hashlib
from collections.abc import Mapping

from proto.host_pb2 import HostItem, HostState

Entries = dict[str, bytes]  # by key; a later entry takes the place of an earlier one


def put(item: HostItem) -> bytes:
    return HostState(put=[item]).SerializeToString(deterministic=True)


def removal(key: str) -> bytes:
    return HostState(removed_keys=[key]).SerializeToString()


def entries_of(state: HostState) -> Entries:
    return {item.key: put(item) for item in state.put} | {key: removal(key) for key in state.removed_keys}


def digest_entry(part: str, digest: int) -> Entries:
    return {f"#{part}": HostState(digests={part: digest}).SerializeToString()}


class Parts:
    """Holds the entries of each part (daemon/node/host/state_parts.py), and a digest that depends only on them."""

    def __init__(self) -> None:
        self._entries: dict[str, Entries] = {}
        self._digests: dict[str, int] = {}
        self._serialised_parts: dict[str, bytes] = {}

    def set(self, part: str, key: str, item: HostItem | None) -> bytes:
        """Sets or removes an item, and returns the entry to send to hosts."""
        entries = self._entries.setdefault(part, {})
        digest = self.digest(part)
        if key in entries:
            digest ^= _digest(entries.pop(key))
        if item is not None:
            entries[key] = put(item)
            digest ^= _digest(entries[key])
        self._digests[part] = digest
        self._serialised_parts.pop(part, None)
        if not entries:
            del self._entries[part], self._digests[part]
        return entries.get(key) or removal(key)

    def digest(self, part: str) -> int:
        """Returns the part's digest, which is 0 if it is empty."""
        return self._digests.get(part, 0)

    def stamp(self, part: str) -> Entries:
        """Returns the digest entry that is sent with every change of the part."""
        return digest_entry(part, self.digest(part))

    def entries(self, part: str) -> Mapping[str, bytes]:
        return self._entries.get(part, {})

    def serialised(self, part: str) -> bytes:
        """Returns all entries of a part, followed by its digest."""
        part_bytes = self._serialised_parts.get(part)
        if part_bytes is None:
            part_bytes = b"".join([*self.entries(part).values(), *self.stamp(part).values()])
            if part in self._entries:
                self._serialised_parts[part] = part_bytes
        return part_bytes


def _digest(entry: bytes) -> int:
    return int.from_bytes(hashlib.blake2b(entry, digest_size=8).digest())
