"""Encodes the user data that `nft` needs to list a set and load it again.

The user data gives the byte order of numbers, and `typeof` for fields without a named type, such as a random number.
Without it, marks are listed and reloaded byte-swapped. The constants come from libnftnl's udata.h and from nftables'
`enum expr_types`, `enum proto_desc_id` and header templates, which are stable.
"""

from __future__ import annotations

import struct
from functools import lru_cache

from net.nftables.ruleset import TYPE_ADDRESS, TYPE_ADDRESS_IPV6, TYPE_INTEGER, TYPE_MARK, SetShape, fields

_PAYLOAD = 7
_CONCATENATION = 13
_NUMGEN = 23

_KEY_BYTE_ORDER = 0
_DATA_BYTE_ORDER = 1
_KEY = 3
_DATA = 4

_BY_FIELD = 0
_HOST_ORDER = 1
_NETWORK_ORDER = 2


def _encode_field(kind: int, data: bytes) -> bytes:
    return bytes([kind, len(data)]) + data


def _number(kind: int, number: int) -> bytes:
    return _encode_field(kind, struct.pack("=I", number))


def _expression(kind: int, *parts: bytes) -> bytes:
    return _number(0, kind) + _encode_field(1, b"".join(parts))


_EXPRESSION_BY_TYPE = {
    TYPE_ADDRESS: _expression(_PAYLOAD, _number(0, 12), _number(1, 12)),  # ip daddr
    TYPE_ADDRESS_IPV6: _expression(_PAYLOAD, _number(0, 13), _number(1, 9)),  # ip6 daddr
    TYPE_INTEGER: _expression(_NUMGEN, _number(0, 1), _number(1, 2), _number(2, 0)),  # numgen random mod 2
}


@lru_cache(maxsize=64)
def set_user_data(shape: SetShape) -> bytes:
    """Returns the user data of a set."""
    key = fields(shape.key_type)
    data = fields(shape.data_type)
    parts = [_number(_KEY_BYTE_ORDER, _byte_order(key))]
    if data:
        parts.append(_number(_DATA_BYTE_ORDER, _byte_order(data)))
    if TYPE_INTEGER in key:
        parts += [_encode_field(_KEY, _typeof(key)), _encode_field(_DATA, _typeof(data))]
    return b"".join(parts)


def _byte_order(types: tuple[int, ...]) -> int:
    if len(types) > 1:
        return _BY_FIELD
    return _HOST_ORDER if types[0] in (TYPE_MARK, TYPE_INTEGER) else _NETWORK_ORDER


def _typeof(types: tuple[int, ...]) -> bytes:
    if len(types) == 1:
        return _EXPRESSION_BY_TYPE[types[0]]
    return _expression(
        _CONCATENATION,
        *(_encode_field(number, _EXPRESSION_BY_TYPE[field_type]) for number, field_type in enumerate(types)),
    )
