"""Chooses the hosts to fetch an image's blobs from, and the order of the blobs. Pure.

The nearest host is asked first. The blob that the fewest hosts have is fetched first, so that hosts that fetch at the
same time can soon serve each other.
"""

from __future__ import annotations

import hashlib
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence, Set

from proto import objects_pb2 as objects

HOLDERS_ASKED_MAX = 8
OTHERS_ASKED_MAX = 8  # hosts without the whole image, which may be fetching it too
ZONE_LABEL = "zone"


def hosts_to_ask(nodes: Iterable[objects.Node], holders: Collection[str], own_id: str) -> list[objects.Node]:
    """Returns the hosts to ask, nearest first: some that hold the whole image, and some that may hold part of it by
    now. Hosts that are down come last, and only if they hold it."""
    local_node = next((node for node in nodes if node.meta.id == own_id), objects.Node())
    others = [node for node in nodes if node.meta.id != own_id and node.api_port]
    others.sort(key=lambda node: (_down(node), not is_same_zone(local_node, node), tie_breaker(own_id, node.meta.id)))
    with_image = [node for node in others if node.meta.id in holders]
    without_image = [node for node in others if node.meta.id not in holders and not _down(node)]
    return [*with_image[:HOLDERS_ASKED_MAX], *without_image[:OTHERS_ASKED_MAX]]


def is_same_zone(node: objects.Node, other: objects.Node) -> bool:
    """Returns whether two hosts are in the same zone. A host without the label is near no other."""
    zone = node.meta.labels.get(ZONE_LABEL, "")
    return bool(zone) and other.meta.labels.get(ZONE_LABEL, "") == zone


def choose(
    sources: Sequence[str],
    nearby: Set[str],
    sending: Mapping[str, int],
    suspect: Set[str],
) -> str | None:
    """Chooses among the hosts that have the blob: near ones first, then the least busy. Those in `suspect` have
    already sent corrupt data, and come last. `sending` has each host's number of uploads in progress."""
    if not sources:
        return None
    rank = {source: number for number, source in enumerate(sources)}
    return min(
        sources,
        key=lambda node_id: (node_id in suspect, node_id not in nearby, sending.get(node_id, 0), rank[node_id]),
    )


def rarest_first(digests: Iterable[str], blobs_by_host: Mapping[str, Collection[str]], own_id: str) -> Iterator[str]:
    """Yields each digest once, rarest first. Each host breaks ties differently.

    `blobs_by_host` may change during the iteration.
    """
    remaining = set(digests)
    while remaining:
        counts = {digest: sum(digest in host_blobs for host_blobs in blobs_by_host.values()) for digest in remaining}
        rarest = min(remaining, key=lambda digest: (counts[digest], tie_breaker(own_id, digest)))
        remaining.discard(rarest)
        yield rarest


def fetch_order(images: Iterable[objects.Image]) -> list[objects.Image]:
    """Sorts images for fetching: those that the fewest hosts hold first, then small before large."""
    return sorted(images, key=lambda image: (len(image.node_ids), image.size_bytes, image.meta.id))


def tie_breaker(own_id: str, other: str) -> bytes:
    """Returns a tie-breaker that differs by host, so that hosts do not all make the same first choice."""
    return hashlib.sha256(f"{own_id} {other}".encode()).digest()


def _down(node: objects.Node) -> bool:
    return node.state == objects.NODE_STATE_DOWN
