"""Describes and counts differences between the kernel and the desired network. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

DEVICE = "device"
ADDRESS = "address"
ROUTE = "route"
NEIGHBOUR = "neighbour"

FORWARDING_ENTRY = "fdb"
RULE = "rule"
NFTABLES = "nftables"
INTERFACE = "interface"

FORWARDING = "forwarding"
DNS = "dns"
CONNTRACK = "conntrack"
KINDS = (
    DEVICE,
    ADDRESS,
    ROUTE,
    NEIGHBOUR,
    FORWARDING_ENTRY,
    RULE,
    NFTABLES,
    INTERFACE,
    FORWARDING,
    DNS,
    CONNTRACK,
)


class Difference(str):
    """Holds the description of a difference, and the kind of object that it concerns."""

    __slots__ = ("kind",)
    kind: str

    def __new__(cls, kind: str, message: str) -> Difference:
        difference = super().__new__(cls, message)
        difference.kind = kind
        return difference

    def __getnewargs__(self) -> tuple[str, str]:  # type: ignore[override]  # str's version returns one item
        return self.kind, str(self)


def of_kind(kind: str, differences: Iterable[str]) -> list[str]:
    return [Difference(kind, text) for text in differences]


def add_counts(differences: Iterable[str], before: Mapping[str, int]) -> dict[str, int]:
    """Returns `before` with the number of differences of each kind added."""
    counts = dict(before)
    for difference in differences:
        kind = difference.kind if isinstance(difference, Difference) else "other"
        counts[kind] = counts.get(kind, 0) + 1
    return counts
