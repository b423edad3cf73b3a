"""Derives the IPv6 copy ("twin") of an address set. Pure.

A twin's name ends in `_ipv6`, and its addresses have the cluster's prefix. IPv6 rules cannot share the IPv4 sets,
because `nft` has no syntax for the last 32 bits of an address.
"""

from __future__ import annotations

from functools import lru_cache

from net.nftables.ruleset import TYPE_ADDRESS, TYPE_ADDRESS_IPV6, Data, Elements, SetShape, concatenation, fields

SUFFIX = "_ipv6"
_FIELD_BYTES = 4  # every field of a set with a twin takes 4
_PREFIX_BYTES = 12


@lru_cache(maxsize=64)
def twin_shape(shape: SetShape) -> SetShape:
    key = _places(shape.key_type)
    data = _places(shape.data_type)
    return SetShape(
        _of_ipv6(shape.key_type),
        shape.key_bytes + _PREFIX_BYTES * len(key),
        _of_ipv6(shape.data_type),
        shape.data_bytes + _PREFIX_BYTES * len(data),
        goes_to_chains=shape.goes_to_chains,
    )


def twin_elements(shape: SetShape, elements: Elements, prefix: bytes) -> dict[bytes, Data]:
    """Converts elements to IPv6. `shape` is that of the IPv4 set."""
    key_places = _places(shape.key_type)
    data_places = _places(shape.data_type)
    return {
        _behind(prefix, key, key_places): _behind(prefix, data, data_places) if isinstance(data, bytes) else data
        for key, data in elements.items()
    }


def _behind(prefix: bytes, data: bytes, places: tuple[int, ...]) -> bytes:
    if places == (0,):
        return prefix + data
    for place in reversed(places):
        data = data[:place] + prefix + data[place:]
    return data


@lru_cache(maxsize=64)
def _places(kind: int) -> tuple[int, ...]:
    """Returns the byte offsets of the addresses in a key or value of this type."""
    return tuple(number * _FIELD_BYTES for number, field_type in enumerate(fields(kind)) if field_type == TYPE_ADDRESS)


def _of_ipv6(kind: int) -> int:
    return concatenation(
        *(TYPE_ADDRESS_IPV6 if field_type == TYPE_ADDRESS else field_type for field_type in fields(kind))
    )
