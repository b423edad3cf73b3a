"""Encodes and decodes our routing rules directly, since there is one for each host."""

from __future__ import annotations

import socket
import struct
from typing import NamedTuple

from net.netlink.pyroute2 import encode, fibmsg, rtnl, rules
from net.netlink.routes import PROTOCOL
from net.netlink.socket import NLM_F_CREATE, NLM_F_EXCL, Reply, Request, attribute_map, u8, u32

LOOKUP: int = rules.FR_ACT_TO_TBL
GOTO: int = rules.FR_ACT_GOTO
NOP: int = rules.FR_ACT_NOP

_TABLE_COMPAT = 252  # the header's placeholder for a table number that exceeds one byte
_HEADER = struct.Struct("=B3xB2xB4x")  # fib_rule_hdr: family, table, action
_RULE_KINDS: dict[int, str] = {socket.AF_INET: "routing", socket.AF_INET6: "IPv6 routing"}
_NUMBERS = {name: number for number, name, _ in fibmsg.nla_map}


class Rule(NamedTuple):
    """Describes a routing rule of one family. `table` is 0 unless it is a lookup, and `target` 0 unless a goto."""

    preference: int
    mark: int
    mask: int
    action: int
    table: int
    target: int
    family: int = socket.AF_INET


def _body(item: Rule) -> bytes:
    pairs = [("FRA_PRIORITY", item.preference)]
    if item.mask:
        pairs += [("FRA_FWMARK", item.mark), ("FRA_FWMASK", item.mask)]
    if item.table:
        pairs.append(("FRA_TABLE", item.table))
    if item.target:
        pairs.append(("FRA_GOTO", item.target))
    header = _HEADER.pack(item.family, min(item.table, _TABLE_COMPAT), item.action)
    return (
        header + u8(_NUMBERS["FRA_PROTOCOL"], PROTOCOL) + b"".join(u32(_NUMBERS[name], value) for name, value in pairs)
    )


def new_rule(item: Rule) -> Request:
    description = f"add {_RULE_KINDS[item.family]} rule {item.preference} for mark {item.mark:#x}"
    return Request(rtnl.RTM_NEWRULE, NLM_F_CREATE | NLM_F_EXCL, _body(item), description)


def delete_rule(item: Rule) -> Request:
    description = f"remove {_RULE_KINDS[item.family]} rule {item.preference} for mark {item.mark:#x}"
    return Request(rtnl.RTM_DELRULE, 0, _body(item), description)


def list_rules(family: socket.AddressFamily) -> Request:
    return Request(rtnl.RTM_GETRULE, 0, encode(fibmsg, family=family), "list routing rules")


def read_rule(reply: Reply) -> Rule | None:
    """Decodes a rule. Returns None if it is not ours."""
    family = reply.body[0]
    table = reply.body[4]
    action = reply.body[7]
    fields = attribute_map(reply.body, _HEADER.size)
    if family not in (socket.AF_INET, socket.AF_INET6) or fields.get(_NUMBERS["FRA_PROTOCOL"]) != bytes([PROTOCOL]):
        return None

    def number(name: str) -> int:
        return int.from_bytes(fields.get(_NUMBERS[name], b""), "little")

    table = number("FRA_TABLE") or table
    return Rule(
        number("FRA_PRIORITY"),
        number("FRA_FWMARK"),
        number("FRA_FWMASK"),
        action,
        table if action == LOOKUP else 0,
        number("FRA_GOTO"),
        family,
    )
