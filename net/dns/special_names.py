"""Recognises reverse names of addresses, and special-use names that are never forwarded."""

from __future__ import annotations

import ipaddress
from collections.abc import Sequence
from dataclasses import dataclass

REVERSE_4 = "in-addr.arpa"
REVERSE_6 = "ip6.arpa"
_HEXADECIMAL = frozenset("0123456789abcdef")
_NIBBLES = 32

Pool = ipaddress.IPv4Network | ipaddress.IPv6Network


@dataclass(frozen=True, slots=True)
class ReverseName:
    """Describes a name below in-addr.arpa or ip6.arpa, which stands for one address or for a range."""

    first: ipaddress.IPv4Address | ipaddress.IPv6Address
    prefix_bits: int
    is_address: bool  # one address, not a zone

    def within(self, pool: Pool) -> bool:
        return self.prefix_bits >= pool.prefixlen and self.first.version == pool.version and self.first in pool


def read_reverse(name: str) -> ReverseName | None:
    """Parses a name below in-addr.arpa or ip6.arpa (RFC 1035, 3.5; RFC 3596, 2.5). Returns None for others."""
    if name.endswith("." + REVERSE_4):
        numbers = name[: -len(REVERSE_4) - 1].split(".")[::-1]
        if len(numbers) > 4 or not all(_is_byte(number) for number in numbers):
            return None
        text = ".".join(numbers + ["0"] * (4 - len(numbers)))
        return ReverseName(ipaddress.IPv4Address(text), 8 * len(numbers), len(numbers) == 4)
    if name.endswith("." + REVERSE_6):
        nibbles = name[: -len(REVERSE_6) - 1].split(".")[::-1]
        if len(nibbles) > _NIBBLES or not all(len(nibble) == 1 and nibble in _HEXADECIMAL for nibble in nibbles):
            return None
        number = int("".join(nibbles).ljust(_NIBBLES, "0"), 16)
        return ReverseName(ipaddress.IPv6Address(number), 4 * len(nibbles), len(nibbles) == _NIBBLES)
    return None


def reverse_zone(name: str, pool: Pool) -> str:
    """Returns the zone that a name within a pool belongs to: the pool's prefix rounded up to whole labels."""
    bits, suffix_labels = (8, 2) if pool.version == 4 else (4, 2)
    count = -(-pool.prefixlen // bits) + suffix_labels
    return ".".join(name.split(".")[-count:])


def localhost_addresses(name: str) -> Sequence[str] | None:
    """Returns the addresses of `localhost` and its subdomains (RFC 6761, 6.3), or None for other names."""
    if name == "localhost" or name.endswith(".localhost"):
        return ("127.0.0.1", "::1")
    return None


def never_exists(name: str) -> bool:
    """Returns whether the name must never be forwarded (RFC 6761, 6.4; RFC 7686; RFC 6303 for link-local)."""
    last = name.rpartition(".")[2]
    return last in ("invalid", "onion") or name.endswith(".254.169." + REVERSE_4)


def _is_byte(text: str) -> bool:
    return text.isascii() and text.isdecimal() and len(text) <= 3 and int(text) <= 255 and str(int(text)) == text
