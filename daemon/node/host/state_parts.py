"""Divides the state that the leader sends to a host into parts, each with a digest. Does no I/O.

When a host reconnects (a new "session"), the leader sends only the parts whose digests differ. The state consists of
items, whose keys have the form KIND/ID. Leaders and hosts of all builds must agree on `part_of`, so it must never
change.
"""

from __future__ import annotations

import zlib

from proto.host_pb2 import HostItem, HostState

COMMON_PARTS = tuple(str(number) for number in range(256))
OWN = ""  # the part with this host's own items. It has no digest, since each session begins with all of it
# The host's tasks, the logs to retain, the images to pull ahead of a rollout, and its volumes and volume replicas.
OWN_KINDS = frozenset({"task", "log", "ahead", "volume", "copy"})


def kind_of(key: str) -> str:
    return key.partition("/")[0]


def part_of(item: HostItem) -> str:
    kind = kind_of(item.key)
    if kind == "endpoint":
        return endpoints_part(item.endpoint.service_id)
    return OWN if kind in OWN_KINDS else COMMON_PARTS[zlib.crc32(item.key.encode()) % len(COMMON_PARTS)]


def endpoints_part(service_id: str) -> str:
    return f"e{service_id}"


def follow_digests(digests: dict[str, int], state: HostState) -> None:
    """Updates `digests` with the digest that the leader last sent for each part."""
    if state.complete and not state.resumed:  # this state replaces all parts, not only those that differ
        digests.clear()
    for part, digest in state.digests.items():
        if digest:
            digests[part] = digest
        else:
            digests.pop(part, None)
