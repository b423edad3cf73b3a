"""Derives the IPv6 copy ("twin") of an address set. Pure.

A twin's name ends in `_ipv6`, and its addresses have the cluster's prefix. IPv6 rules cannot share the IPv4 sets,
because `nft` has no syntax for the last 32 bits of an address.
"""

from __future__ import annotations

from functools import lru_cache

from net.nftables.ruleset import TYPE_ADDRESS, TYPE_ADDRESS_IPV6, Data, Elements, SetShape, concatenation, fields

SUFFIX = "_ipv6"
_FIELD_BYTES = 4  # the size of every field in a set that has a twin
_PREFIX_BYTES = 12


@lru_cache(maxsize=64)
def twin_shape(shape: SetShape) -> SetShape:
    key = _address_offsets(shape.key_type)
    data = _address_offsets(shape.data_type)
    return SetShape(
        _ipv6_type(shape.key_type),
        shape.key_bytes + _PREFIX_BYTES * len(key),
        _ipv6_type(shape.data_type),
        shape.data_bytes + _PREFIX_BYTES * len(data),
        goes_to_chains=shape.goes_to_chains,
    )


def twin_elements(shape: SetShape, elements: Elements, prefix: bytes) -> dict[bytes, Data]:
    """Converts elements to IPv6. `shape` is that of the IPv4 set."""
    key_offsets = _address_offsets(shape.key_type)
    data_offsets = _address_offsets(shape.data_type)
    return {
        _insert_prefix(prefix, key, key_offsets): _insert_prefix(prefix, data, data_offsets)
        if isinstance(data, bytes)
        else data
        for key, data in elements.items()
    }


def _insert_prefix(prefix: bytes, data: bytes, offsets: tuple[int, ...]) -> bytes:
    if offsets == (0,):
        return prefix + data
    for offset in reversed(offsets):
        data = data[:offset] + prefix + data[offset:]
    return data


@lru_cache(maxsize=64)
def _address_offsets(kind: int) -> tuple[int, ...]:
    """Returns the byte offsets of the addresses in a key or value of this type."""
    return tuple(number * _FIELD_BYTES for number, field_type in enumerate(fields(kind)) if field_type == TYPE_ADDRESS)


def _ipv6_type(kind: int) -> int:
    return concatenation(
        *(TYPE_ADDRESS_IPV6 if field_type == TYPE_ADDRESS else field_type for field_type in fields(kind))
    )
